"""`kubectl`, with the two commands that would need a real kubelet's server: `exec` and `logs`."""

import json
import os
import sys
from pathlib import Path


def main(words):
    end = words.index("--") if "--" in words else len(words)
    verb, *names = (word for word in words[:end] if not word.startswith("-"))
    if verb not in {"exec", "logs"}:
        os.execv(os.environ["REAL_KUBECTL"], ["kubectl", *words])
    pod = Path(os.environ["PODS"], *names)
    if verb == "logs":
        os.execvp("cat", ["cat", pod / "log"])
    spec, unshare = json.loads((pod / "spec").read_text()), (pod / "pid").read_text()
    first = Path(f"/proc/{unshare}/task/{unshare}/children").read_text().strip()
    enter = ["nsenter", f"--target={first}", "--mount", "--net", "--pid", "--uts", "--root", "--wd"]
    user = [flag for flag in spec["user"] if "pdeathsig" not in flag]
    os.execvpe("nsenter", [*enter, "setpriv", *user, *words[end + 1 :]], spec["env"])


if __name__ == "__main__":
    main(sys.argv[1:])
