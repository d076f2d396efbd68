"""`kvorum restore` looks at where it shall write before it looks at the backups."""

from pathlib import Path

import pytest

from kvorum.cli.kvorum.program import run


@pytest.mark.parametrize(
    ("flag_name", "told"), [("data-dir", "not empty"), ("save-snapshot", "exists; choose another")]
)
def test_restore_checks_target_before_backups(
    capfd: pytest.CaptureFixture[str], tmp_path: Path, flag_name: str, told: str
) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "taken").mkdir()
    (tmp_path / "taken" / "file").touch()
    words = [f"--store={tmp_path / 'store'}", f"--{flag_name}={tmp_path / 'taken'}"]
    assert run(["restore", *words]) != 0
    assert told in capfd.readouterr().err
