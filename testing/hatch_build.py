"""Build hook of `kvorum-testing`: the files of Kvorum that `kvorum-client` does not have.

Installers do not count the owners of a file. So two distributions of one environment must share
none, or removing one of them would break the other.
"""

import tomllib
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class RemainingSource(BuildHookInterface[Any]):
    """Builds a wheel in a clone."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        root = Path(self.root).parent
        package = root / "src/kvorum"
        if self.target_name != "wheel" or not package.is_dir():
            raise ValueError("kvorum-testing has no sdist: build its wheel in a clone of Kvorum")
        client = tomllib.loads((root / "client/pyproject.toml").read_text())
        patterns = client["tool"]["hatch"]["build"]["hooks"]["custom"]["files"]
        taken = {path for pattern in patterns for path in package.glob(pattern)}
        included = build_data["force_include"]
        for path in sorted(set(package.rglob("*")) - taken):
            if path.is_file() and path.suffix not in {".pyc", ".so"}:
                included[str(path)] = path.relative_to(package.parent).as_posix()
        licenses = f"kvorum_testing-{self.metadata.version}.dist-info/licenses"
        included[str(root / "LICENSE")] = f"{licenses}/LICENSE"
