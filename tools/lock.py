"""Maintain `requirements.lock`, and install from it.

    python tools/lock.py install GROUP...   install into this environment, checking hashes
    python tools/lock.py update [FLAG...]   resolve again with `uv`, such as with `--upgrade`

The lock is a requirements file for Linux on any architecture, with one line per package. Its
comment names the groups that need the package: `runtime`, `build`, or an extra.
"""

import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LOCK = ROOT / "requirements.lock"
HEADER = "# Written by `make lock`. Each comment lists the groups that need the package.\n"


def declared() -> dict[str, list[str]]:
    """Return the requirements of each group in pyproject.toml, with `kvorum[...]` expanded."""
    pyproject = tomllib.loads((ROOT / "pyproject.toml").read_text())
    extras = pyproject["project"]["optional-dependencies"]
    hook = pyproject["tool"]["hatch"]["build"]["targets"]["wheel"]["hooks"]["custom"]

    def expand(requirement: str) -> list[str]:
        if match := re.fullmatch(r"kvorum\[(.*)\]", requirement):
            nested = [line for extra in match[1].split(",") for line in extras[extra]]
            return [line for requirement in nested for line in expand(requirement)]
        return [requirement]

    return {
        "runtime": pyproject["project"]["dependencies"],
        # hatchling needs `editables` for `pip install --editable`.
        "build": [*pyproject["build-system"]["requires"], *hook["dependencies"], "editables"],
        **{extra: expand(f"kvorum[{extra}]") for extra in extras},
    }


def locked(*groups: str) -> list[str]:
    """Return the lines of the lock that `groups` need."""
    lines = (line.partition(" # ") for line in LOCK.read_text().splitlines())
    return [requirement for requirement, _, users in lines if set(users.split()) & set(groups)]


@contextmanager
def requirements_file(*groups: str) -> Iterator[str]:
    """Yield the path of a requirements file with what `groups` need."""
    if unknown := [group for group in groups if not locked(group)]:
        sys.exit(f"{LOCK.name} has no group {', '.join(unknown)}")
    with tempfile.NamedTemporaryFile("w") as subset:
        print(*locked(*groups), sep="\n", file=subset, flush=True)
        yield subset.name


def install(*groups: str) -> None:
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--require-hashes", "--no-deps"]
    with requirements_file(*groups) as file:
        # Python compiles what it imports, which is a small part of these packages.
        sys.exit(subprocess.call([*pip, "--no-compile", "--requirement", file]))


def resolve(requirements: list[str], output: Path, *flags: str) -> dict[str, str]:
    """Return a requirement line by `name==version`. Versions already in `output` are preferred."""
    command = [sys.executable, "-m", "uv", "pip", "compile", "-", "--quiet", "--universal"]
    command += ["--python-version=3.15", "--no-header", "--no-annotate", f"--output-file={output}"]
    subprocess.run([*command, *flags], input="\n".join(requirements), text=True, check=True)
    lines = re.sub(r"\\\n +", "", output.read_text()).splitlines()
    return {line.split()[0]: line for line in lines}


def update(*flags: str) -> None:
    groups = declared()
    with tempfile.TemporaryDirectory() as directory:
        everything = Path(directory, "all.txt")
        everything.write_text(LOCK.read_text() if LOCK.exists() else "")
        requirements = [line for lines in groups.values() for line in lines]
        pins = resolve(requirements, everything, "--generate-hashes", *flags)
        needs = {
            group: resolve(lines, Path(directory, group), f"--constraint={everything}")
            for group, lines in groups.items()
        }
    users = {pin: " ".join(group for group in needs if pin in needs[group]) for pin in pins}
    LOCK.write_text(HEADER + "".join(f"{line} # {users[pin]}\n" for pin, line in pins.items()))


if __name__ == "__main__":
    action = {"install": install, "update": update}.get(sys.argv[1] if sys.argv[1:] else "")
    if action is None:
        sys.exit(__doc__)
    action(*sys.argv[2:])
