"""Raft snapshot files (`*.snap`).

A file has the fields crc (1) and data (2): a Raft Snapshot and its CRC-32C. The file is fsynced
before its WAL record is written, so after a crash a file without a record may exist, and must not
be used.

Source: etcd server/etcdserver/api/snap; docs/facts/disk.md, "Raft snapshots".
"""

import logging
import os
import re
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import Final

from kvorum.base.histogram import SECONDS, Histogram
from kvorum.errors import DecodeError
from kvorum.files.durable import discard, fsync_directory
from kvorum.proto import wire
from kvorum.proto.raftpb import Snapshot
from kvorum.proto.wire import varint
from kvorum.wal.records import WalSnapshot, extend_crc

MAX_SNAPSHOTS: Final = 5
SNAPSHOT_MODE: Final = 0o666  # minus the umask, as in etcd
_NAME = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.snap")
# Files with this prefix are deleted at startup, as in etcd.
TEMPORARY_PREFIX: Final = "tmp"

log = logging.getLogger(__name__)


class SnapshotMetrics:
    """The latency metrics of saving snapshots: encoding, fsync and total."""

    __slots__ = ("encodings_s", "fsyncs_s", "saves_s")

    def __init__(self) -> None:
        self.encodings_s = Histogram(SECONDS)
        self.fsyncs_s = Histogram(SECONDS)
        self.saves_s = Histogram(SECONDS)


class SnapshotFiles:
    """The `.snap` files of an existing directory."""

    def __init__(self, directory: Path, *, fsync: bool = True) -> None:
        self.directory = directory
        self._fsync = fsync
        self.metrics = SnapshotMetrics()
        for path in directory.glob(f"{TEMPORARY_PREFIX}*.snap"):
            discard(path)

    def save(self, snapshot: Snapshot) -> Path:
        """Write and fsync a snapshot. Write its WAL record afterwards.

        Raises:
            OSError: it could not be written; no partial file remains.
        """
        metadata = snapshot.metadata
        assert metadata.index > 0, metadata
        path = self.directory / f"{metadata.term:016x}-{metadata.index:016x}.snap"
        temporary = self.directory / f"{TEMPORARY_PREFIX}-{path.name}"
        metrics, started_s = self.metrics, monotonic()
        data = snapshot.encode()
        metrics.encodings_s.observe(monotonic() - started_s)
        head = b"\x08%b\x12%b" % (varint(extend_crc(0, data)), varint(len(data)))
        try:
            with open(temporary, "xb", opener=_opener) as file:
                file.write(head)
                file.write(data)
                file.flush()
                if self._fsync:
                    flush_s = monotonic()
                    os.fsync(file.fileno())
                    metrics.fsyncs_s.observe(monotonic() - flush_s)
            temporary.rename(path)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise
        if self._fsync:
            fsync_directory(self.directory)
        metrics.saves_s.observe(monotonic() - started_s)
        return path

    def load_newest(self, valid: Collection[WalSnapshot]) -> Snapshot | None:
        """Return the newest snapshot that has a WAL record, or None.

        A corrupt file is renamed to `*.broken`, and the next one is tried.

        Args:
            valid: the result of `valid_snapshot_entries`.

        Raises:
            OSError: a file is unreadable. It may be valid and needed, so it is not renamed.
        """
        for path in reversed(self._names()):
            try:
                snapshot = read_snapshot(path)
            except DecodeError as error:
                broken = path.with_name(path.name + ".broken")
                log.warning("cannot read snapshot %s (%s), renaming to %s", path, error, broken)
                with suppress(OSError):
                    path.rename(broken)
                continue
            place = WalSnapshot(snapshot.metadata.index, snapshot.metadata.term)
            if any(place.matches(record) for record in valid):
                return snapshot
        return None

    def read_newest(self) -> Snapshot | None:
        """Read the newest file, with or without a WAL record. Raises like `read_snapshot`."""
        names = self._names()
        return read_snapshot(names[-1]) if names else None

    def indexes(self) -> list[int]:
        """Return the indexes in the files' names (TERM-INDEX, 16 digits each), newest first."""
        return sorted((int(path.stem[17:], 16) for path in self._names()), reverse=True)

    def purge(self, max_snapshots: int = MAX_SNAPSHOTS) -> list[Path]:
        """Delete all but the newest `max_snapshots` files (0 keeps all), and return them."""
        return [path for path in self._names()[:-max_snapshots] if discard(path)]

    def _names(self) -> list[Path]:
        """Return the files, oldest first. Their names sort by age."""
        paths = self.directory.iterdir()
        return sorted(path for path in paths if _NAME.fullmatch(path.name))


def read_snapshot(path: Path) -> Snapshot:
    """Read a `.snap` file.

    Raises:
        DecodeError: the file is empty or corrupt.
        OSError: it is unreadable.
    """
    content = path.read_bytes()
    crc, data = 0, b""
    offset = 0
    while offset < len(content):
        number, _, value, offset = wire.read_field(content, offset)
        if number == 1 and isinstance(value, int):
            crc = value
        elif number == 2 and isinstance(value, bytes):
            data = value
    if not crc or not data:
        raise DecodeError("snap: empty snapshot")
    if extend_crc(0, data) != crc:
        raise DecodeError("snap: crc mismatch")
    return Snapshot.decode(data)


def _opener(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CLOEXEC, SNAPSHOT_MODE)
