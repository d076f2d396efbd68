"""Downloads and checksums the files of a chain: a full backup and its segments (see `layout`)."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryFile
from typing import BinaryIO, Final

from kvorum.datadir.hashkv import compact_revision, newest_revision
from kvorum.datadir.incremental import last_contiguous
from kvorum.datadir.inputs import open_input
from kvorum.errors import CorruptionError
from kvorum.ops.backup.catalog.codec import Unpacker
from kvorum.ops.backup.catalog.layout import Backup, Segment
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.remote import OBJECT_STORES, READS_MAX, RemoteStore
from kvorum.ops.backup.stores.sftp import SftpStore
from kvorum.ops.backup.stores.store import Store, digest_of
from kvorum.runtime.threads import start_call

HEAD_BYTES: Final = 1 << 20
"""Most segments are smaller, and so take one round trip. To open a file takes another."""


def read_heads(
    store: Store, backup: Backup, segments: Iterable[Segment], *, sftp_logins: int = 0
) -> Iterator[bytes]:
    """Yield the start of each segment, for `download`; empty if it was not read ahead.

    A day has 17,280 segments, so one round trip after another would take many minutes. An SFTP
    server may limit the logins, so by default it is not read ahead.
    """

    def read(segment: Segment) -> bytes:
        assert isinstance(store, RemoteStore | SftpStore)
        with suppress(StoreError):  # `download` tries again, and reports the error
            return store.read_head(f"{backup.directory}/{segment.name}", HEAD_BYTES)
        return b""

    ahead, running = 0, deque[Future[bytes]]()
    if isinstance(store, SftpStore):
        ahead = sftp_logins
    elif isinstance(store, RemoteStore) and store.url.partition("://")[0] in OBJECT_STORES:
        ahead = READS_MAX
    for segment in segments:
        if not ahead:
            yield b""
            continue
        running.append(start_call(partial(read, segment)))
        if len(running) == ahead:
            yield running.popleft().result()
    yield from (call.result() for call in running)


def download(
    store: Store, name: str, expected_sha256: str, target: BinaryIO | None, head: bytes = b""
) -> None:
    """Download a stored file into `target`, or only checksum it if `target` is None.

    It makes no request if `head` is the whole file.

    Raises:
        StoreError
        CorruptionError: its checksum does not start with `expected_sha256`.
    """
    if head and sha256(head).hexdigest().startswith(expected_sha256):
        if target is not None:
            target.write(head)
    elif not digest_of(store, name, target).startswith(expected_sha256):
        raise _damaged(store, name, "the file is damaged (SHA-256 mismatch)")


@dataclass(frozen=True, slots=True)
class ChainReader:
    """Reads the files of one backup and checks them; without an unpacker, only their checksums.

    Its methods raise StoreError, CorruptionError, or ConfigError for a file with another key.
    """

    store: Store
    backup: Backup
    unpacker: Unpacker | None

    def fetch_full(self, path: Path) -> None:
        """Unpack the snapshot into a file, and check that it has the revisions of its manifest."""
        backup = self.backup
        path.write_bytes(b"")
        self._append(backup.file, backup.sha256, path)
        if self.unpacker and revisions_of(path) != (backup.compact_revision, backup.revision):
            name = f"{backup.directory}/{backup.file}"
            raise _damaged(self.store, name, "its revisions do not match its manifest")

    def fetch_segments(
        self,
        segments: Sequence[Segment],
        path: Path,
        until: int = 0,
        heads: Iterator[bytes] | None = None,
    ) -> None:
        """Unpack consecutive segments into one file. No revision up to `until` may be missing.

        A caller that fetches one segment at a time passes the `read_heads` of all.
        """
        heads = heads or read_heads(self.store, self.backup, segments)
        directory, base = self.backup.directory, self.backup.revision
        path.write_bytes(b"")
        for segment in segments:
            try:
                self._append(segment.name, segment.sha256, path, next(heads))
            except CorruptionError as error:
                intact = max(segment.first - 1, base)
                advice = (
                    "to restore the nearest intact point, pass"
                    f" --backup={directory} --to-revision={intact}"
                )
                raise CorruptionError(error.path, error.offset, error.reason, advice) from error
        if segments and self.unpacker:
            reached = last_contiguous(path, max(segments[0].first - 1, base))
            if reached < (until or segments[-1].last):
                raise _damaged(self.store, directory, f"its segments lack revision {reached + 1}")

    def _append(self, file: str, expected_sha256: str, path: Path, head: bytes = b"") -> None:
        """Unpack a file, but only after its checksum has been checked."""
        name = f"{self.backup.directory}/{file}"
        with TemporaryFile(dir=path.parent) as packed, path.open("ab") as target:
            download(self.store, name, expected_sha256, packed if self.unpacker else None, head)
            if self.unpacker:
                packed.seek(0)
                self.unpacker.unpack(name, packed, target)


def revisions_of(snapshot: Path) -> tuple[int, int]:
    """Return the compaction revision and the newest revision of a snapshot file."""
    with open_input(snapshot) as database:
        compacted = compact_revision(database)
        return compacted, newest_revision(database, compacted)


def _damaged(store: Store, name: str, reason: str) -> CorruptionError:
    advice = (
        "`kvorum backup --verify --store=STORE` shows what is intact; choose an intact backup"
        " with --backup"
    )
    return CorruptionError(f"{store.url}/{name}", offset=None, reason=reason, advice=advice)
