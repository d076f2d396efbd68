"""Build hook of `kvorum-client`: takes its files from Kvorum's source, without a second copy."""

from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class SharedSource(BuildHookInterface[Any]):
    """In a clone, `src` and the license are in the parent directory. An sdist has its own."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        root = Path(self.root)
        root = root if (root / "PKG-INFO").exists() else root.parent
        is_wheel = self.target_name == "wheel"
        base, included = root / "src" if is_wheel else root, build_data["force_include"]
        for pattern in self.config["files"]:
            if not (paths := sorted((root / "src/kvorum").glob(pattern))):
                raise FileNotFoundError(f"src/kvorum/{pattern}: build in a whole clone of Kvorum")
            included |= {str(path): path.relative_to(base).as_posix() for path in paths}
        if root != Path(self.root):  # Hatch finds an sdist's own
            licenses = f"kvorum_client-{self.metadata.version}.dist-info/licenses/"
            included[str(root / "LICENSE")] = f"{licenses if is_wheel else ''}LICENSE"
