"""Print each run-time dependency of pyproject.toml, pinned to its lowest declared version."""

import re
import sys
import tomllib
from pathlib import Path

PYPROJECT = Path(__file__).resolve().parents[1] / "pyproject.toml"
DEVELOPMENT_EXTRAS = {"dev", "docs", "interop"}


def lowest_versions() -> dict[str, str]:
    project = tomllib.loads(PYPROJECT.read_text())["project"]
    requirements = list(project["dependencies"])
    for extra, more in project["optional-dependencies"].items():
        if extra not in DEVELOPMENT_EXTRAS:
            requirements += [one for one in more if not one.startswith("kvorum[")]
    versions = {}
    for requirement in requirements:
        match = re.fullmatch(r"([\w.-]+)>=([\w.]+)(,<[\w.]+)?(;.+)?", requirement)
        if match is None:
            sys.exit(f"{requirement}: expected NAME>=VERSION or NAME>=VERSION,<VERSION")
        versions[match[1]] = match[2]
    return versions


if __name__ == "__main__":
    print(*(f"{name}=={version}" for name, version in lowest_versions().items()), sep="\n")
