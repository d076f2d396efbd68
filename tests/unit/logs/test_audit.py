"""The file of the audit log, on real files, pipes and a full disk."""

import json
import stat
import threading
from pathlib import Path

import pytest

from kvorum.errors import ConfigError
from kvorum.logs import line_queue
from kvorum.logs.audit import AuditFile
from kvorum.logs.logger import NO_LOG, Event, Logger
from kvorum.logs.rotation import RotatedFile, Rotation
from tests.support.waiting import TIMEOUT_S, wait_until


def opened(path: Path, **rotation: int) -> AuditFile:
    return AuditFile(str(path), Rotation(**rotation), NO_LOG)


def test_audit_lines_are_flushed_in_order(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    file = opened(path)
    file.write("1\n")
    wait_until(lambda: path.read_text() == "1\n")
    for number in range(2, 1000):
        file.write(f"{number}\n")
    file.close()
    assert path.read_text().split() == [str(number) for number in range(1, 1000)]


def test_audit_files_are_owner_only_after_rotation(tmp_path: Path) -> None:
    file = opened(tmp_path / "audit.log", size_bytes_max=10)
    for _ in range(3):
        file.write("123456789\n")
        assert file._queue.flush(TIMEOUT_S)
    file.close()
    files = list(tmp_path.iterdir())
    assert len(files) > 1
    assert {stat.S_IMODE(path.stat().st_mode) for path in files} == {0o600}


def test_stalled_disk_does_not_block_writes_and_drops_are_recorded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(line_queue, "MAX_QUEUED_BYTES", 100_000)
    disk_takes = threading.Event()
    write = RotatedFile.write

    def slow(self: RotatedFile, text: bytes) -> None:
        disk_takes.wait(TIMEOUT_S)
        write(self, text)

    monkeypatch.setattr(RotatedFile, "write", slow)
    path = tmp_path / "audit.log"
    file = opened(path)
    line = "x" * 99 + "\n"
    for _ in range(10_000):
        file.write(line)
    assert path.read_text() == ""
    disk_takes.set()
    wait_until(lambda: "dropped" in path.read_text())
    file.write("last\n")
    file.close()
    *lines, reported, last = path.read_text().splitlines(keepends=True)
    assert lines == [line] * 1001
    assert (json.loads(reported)["dropped"], last) == (10_000 - 1001, "last\n")


def test_full_disk_drops_lines_and_logs_error() -> None:
    events: list[Event] = []
    file = AuditFile("/dev/full", Rotation(), Logger(events.append))
    file.write("1\n")
    file.close()
    assert [event.message for event in events] == [
        "failed to write the audit log; its lines are dropped"
    ]


def test_unopenable_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"--audit-log: open .*/no/audit.log: no such file"):
        opened(tmp_path / "no" / "audit.log")
