"""`kubectl`, with the two commands that would need a real kubelet's server: `exec` and `logs`."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

# On a busy machine, a member's first bcrypt takes longer than etcdctl's default for a login.
PATIENCE = {"ETCDCTL_DIAL_TIMEOUT": "30s", "ETCDCTL_COMMAND_TIMEOUT": "30s"}


def delete_pods(words):
    """Wait by UID, as kubectl does since 1.36. Before, it can wait for a Pod's successor."""
    kubectl = os.environ["REAL_KUBECTL"]
    names = [word for word in words if not word.startswith("-")][2:]

    def uids():
        columns = "--output=custom-columns=:metadata.uid"
        get = [kubectl, "get", "pod", *names, "--ignore-not-found", columns]
        return set(subprocess.check_output(get).split())

    old = uids()
    if code := subprocess.call([kubectl, *words, "--wait=false"]):
        sys.exit(code)
    while old & uids():
        time.sleep(0.05)


def main(words):
    end = words.index("--") if "--" in words else len(words)
    verb, *names = (word for word in words[:end] if not word.startswith("-"))
    if (verb, *names[:1]) == ("delete", "pod"):
        delete_pods(words)
        return
    if verb not in {"exec", "logs"}:
        os.execv(os.environ["REAL_KUBECTL"], ["kubectl", *words])
    pod = Path(os.environ["PODS"], *names)
    if verb == "logs":
        os.execvp("cat", ["cat", pod / "log"])
    spec, unshare = json.loads((pod / "spec").read_text()), (pod / "pid").read_text()
    children = Path(f"/proc/{unshare}/task/{unshare}/children")
    while not (first := children.read_text().strip()) or Path(f"/proc/{first}/root").samefile("/"):
        time.sleep(0.05)  # the Pod is reported as running before its container has its own root
    enter = ["nsenter", f"--target={first}", "--mount", "--net", "--pid", "--uts", "--root", "--wd"]
    user = [flag for flag in spec["user"] if "pdeathsig" not in flag]
    os.execvpe("nsenter", [*enter, "setpriv", *user, *words[end + 1 :]], PATIENCE | spec["env"])


if __name__ == "__main__":
    main(sys.argv[1:])
