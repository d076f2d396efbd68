"""`snapshot status`: the hash, revision, key count and size of a database file.

Source: etcdutl 3.5.1 and 3.6; docs/facts/disk.md, "Snapshot status" and "Hashes".
"""

from dataclasses import dataclass
from itertools import chain
from pathlib import Path

import google_crc32c

from kvorum.datadir.inputs import HASH_BYTES, check_readable, has_hash, open_input
from kvorum.datadir.key_index import OfflineIndex
from kvorum.datadir.sha import ChecksumVerifier
from kvorum.errors import ConfigError, CorruptionError
from kvorum.mvcc.revision import main_of
from kvorum.storage.buckets import KEY, META, STORAGE_VERSION
from kvorum.storage.files import DatabaseFile, Progress


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotStatus:
    """The fields that `snapshot status` reports in 3.5 and 3.6."""

    hash: int
    """CRC-32C over the names of all buckets, and all keys and values."""
    revision: int
    """The main revision of the last row in the `key` bucket."""
    total_keys: int
    """The rows of all buckets, which 3.5 reports as keys."""
    living_keys: int
    """The live keys, which 3.6 reports."""
    total_size_bytes: int
    version: str
    """`storageVersion`, or "" for files written before 3.6."""


class IntegrityError(ConfigError):
    """The file failed its integrity check. `problems` lists the findings."""

    def __init__(self, problems: list[str]) -> None:
        lines = "\n".join(problems)
        super().__init__(
            f"snapshot file integrity check failed. {len(problems)} errors found.\n{lines}"
        )
        self.problems = problems


def snapshot_status(path: Path, *, progress: Progress | None = None) -> SnapshotStatus:
    """Verify a database file of any format and return its status. Read-only.

    It checks the pages, each revision and key-value pair, and a snapshot's SHA-256.

    Raises:
        ConfigError: The file is missing, is not a database, or has a wrong SHA-256.
        IntegrityError: The file is corrupt.
        CorruptionError: The file is too corrupt to open.
    """
    check_readable(path, first_act="stat")
    with open_input(path) as database:
        problems = database.check()
        if problems:
            raise IntegrityError(problems)
        is_hashed = has_hash(path)
        with ChecksumVerifier(path, skip_last=HASH_BYTES if is_hashed else None) as checksum:
            try:
                status = _summed(database, progress)
            except CorruptionError as error:
                raise IntegrityError([str(error)]) from error
            checksum.check()
    return status


def _summed(database: DatabaseFile, progress: Progress | None) -> SnapshotStatus:
    crc = rows_count = done_bytes = 0
    index = OfflineIndex()
    for name in database.bucket_names():
        crc = int(google_crc32c.extend(crc, name))
        for rows in database.rows(name):
            if name == KEY.name:
                index.add(rows)
            data = b"".join(chain.from_iterable(rows))
            crc = int(google_crc32c.extend(crc, data))
            rows_count += len(rows)
            done_bytes += len(data)
            if progress is not None:
                progress(min(done_bytes, database.size_bytes), database.size_bytes)
    if progress is not None:
        progress(database.size_bytes, database.size_bytes)
    last = database.last(KEY.name)
    version = database.get(META.name, STORAGE_VERSION) or b""
    return SnapshotStatus(
        hash=crc,
        revision=0 if last is None else main_of(last[0]),
        total_keys=rows_count,
        living_keys=index.key_count,
        total_size_bytes=database.size_bytes,
        version=version.decode(errors="replace"),
    )
