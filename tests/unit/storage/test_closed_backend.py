"""The error of a write to a full disk."""

from pathlib import Path

from kvorum.storage.closed_backend import Refusal


def test_write_error_reports_free_disk_space(tmp_path: Path) -> None:
    cause = OSError("mdb_txn_commit: Input/output error")
    assert "Input/output error; the disk has " in str(Refusal(cause, tmp_path / "db").error())
    assert "No such file" in str(Refusal(cause, tmp_path / "gone" / "db").error())
