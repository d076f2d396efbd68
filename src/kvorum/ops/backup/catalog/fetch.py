"""Downloads and checksums backup files, for restore, `--verify` and the service."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryFile
from typing import BinaryIO

from kvorum.datadir.hashkv import compact_revision, newest_revision
from kvorum.datadir.incremental import last_contiguous
from kvorum.datadir.inputs import open_input
from kvorum.errors import CorruptionError
from kvorum.ops.backup.catalog.codec import Unpacker
from kvorum.ops.backup.catalog.layout import Backup, Segment
from kvorum.ops.backup.stores.store import Store, digest_of


def download(store: Store, name: str, expected_sha256: str, target: BinaryIO | None) -> None:
    """Download a stored file into `target`, or only checksum it if `target` is None.

    Raises:
        StoreError
        CorruptionError: its checksum does not start with `expected_sha256`.
    """
    if not digest_of(store, name, target).startswith(expected_sha256):
        raise _damaged(store, name, "SHA-256 mismatch")


def check_files(store: Store, backup: Backup) -> None:
    """Verify the checksum of every file of a chain. Raises StoreError or CorruptionError."""
    download(store, f"{backup.directory}/{backup.file}", backup.sha256, None)
    for segment in backup.segments:
        download(store, f"{backup.directory}/{segment.name}", segment.sha256, None)


def fetch_full(store: Store, backup: Backup, unpacker: Unpacker, path: Path) -> None:
    """Unpack a full backup into a file, and check that it has the revisions of its manifest.

    Raises:
        StoreError, CorruptionError
        ConfigError: it is encrypted for another key.
    """
    name = f"{backup.directory}/{backup.file}"
    _fetch(store, name, backup.sha256, unpacker, path, "wb")
    if revisions_of(path) != (backup.compact_revision, backup.revision):
        raise _damaged(store, name, "its revisions do not match its manifest")


def fetch_segments(
    store: Store,
    backup: Backup,
    segments: Sequence[Segment],
    unpacker: Unpacker,
    path: Path,
    *,
    until: int | None = None,
) -> None:
    """Unpack consecutive segments into one file, and check that no revision is missing.

    `until` is the last revision that is needed; by default that of the last segment.

    Raises:
        StoreError, CorruptionError
        ConfigError: a segment is encrypted to another key.
    """
    path.write_bytes(b"")
    for segment in segments:
        name = f"{backup.directory}/{segment.name}"
        try:
            _fetch(store, name, segment.sha256, unpacker, path, "ab")
        except CorruptionError as error:
            intact = max(segment.first - 1, backup.revision)
            advice = f"the nearest point is --backup={backup.directory} --to-revision={intact}"
            raise CorruptionError(error.path, error.offset, error.reason, advice) from error
    if segments:
        reached = last_contiguous(path, max(segments[0].first - 1, backup.revision))
        if reached < (segments[-1].last if until is None else until):
            raise _damaged(store, backup.directory, f"its segments lack revision {reached + 1}")


def revisions_of(snapshot: Path) -> tuple[int, int]:
    """Return the compaction revision and the newest revision of a snapshot file."""
    with open_input(snapshot) as database:
        compacted = compact_revision(database)
        return compacted, newest_revision(database, compacted)


def _fetch(store: Store, name: str, sha: str, unpacker: Unpacker, path: Path, mode: str) -> None:
    """Unpack a file, but only after its checksum has been checked."""
    with TemporaryFile(dir=path.parent) as packed, path.open(mode) as target:
        download(store, name, sha, packed)
        packed.seek(0)
        unpacker.unpack(name, packed, target)  # type: ignore[arg-type]


def _damaged(store: Store, name: str, reason: str) -> CorruptionError:
    advice = "`kvorum backup --verify --store=STORE` shows what is intact; choose with --backup"
    return CorruptionError(f"{store.url}/{name}", None, reason, advice)
