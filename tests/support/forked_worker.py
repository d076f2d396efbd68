"""Runs a member's worker as `python -m` would, but through the fork server."""

import importlib
import runpy
import sys

for name in ("defrag", "snapshot"):
    importlib.import_module(f"kvorum.server.workers.{name}")


def command(module: str) -> tuple[str, ...]:
    return sys.executable, "-m", __name__, module


def main() -> None:
    module = sys.argv.pop(1)
    sys.modules.pop(module, None)  # or runpy warns
    runpy.run_module(module, run_name="__main__")


if __name__ == "__main__":
    main()
