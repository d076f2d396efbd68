"""The import contracts that `make lint` checks do catch a breach."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
_COMMAND = "from importlinter.cli import lint_imports_command; lint_imports_command()"


def lint_imports(folder: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", _COMMAND, "--no-cache"],
        cwd=folder,
        env={"PYTHONPATH": str(folder / "src"), "PATH": "", "COLUMNS": "200"},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


@pytest.mark.slow
def test_a_breach_is_caught(tmp_path: Path) -> None:
    """A check that cannot fail would be none: `raft` reads a clock, `proto` looks upwards."""
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    shutil.copytree(ROOT / "src", tmp_path / "src", ignore=shutil.ignore_patterns("__pycache__"))
    package = tmp_path / "src" / "kvorum"
    (package / "raft" / "clock.py").write_text("import time\n")
    (package / "proto" / "upwards.py").write_text("import kvorum.cluster.ids\n")
    done = lint_imports(tmp_path)
    assert done.returncode != 0
    assert "kvorum.raft.clock -> time" in done.stdout
    assert "kvorum.proto.upwards -> kvorum.cluster.ids" in done.stdout
