"""The store lock: only one service uses a store, and only the holder applies retention.

For a directory it is a file lock, released when the process exits. For a remote store it is an
object that the holder rewrites every `HEARTBEAT_S`; a contender watches whether it changes. No
clocks are compared, and the lock of a killed service is taken over after `EXPIRY_S`.
"""

from __future__ import annotations

import asyncio
import errno
import secrets
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvorum.clock import monotonic_s
from kvorum.errors import ConfigError
from kvorum.ops.backup.stores.errors import StoreError, translate_store_errors
from kvorum.ops.backup.stores.sftp import SftpStore
from kvorum.ops.backup.stores.store import DirectoryStore, RemoteStore, Store
from kvorum.ops.backup.threads import to_daemon_thread
from kvorum.ops.errors import ProgressCallback, RefusedError
from kvorum.storage.dirlock import FileLock

NAME: Final = "owner"
LOCK: Final = ".lock"
HEARTBEAT_S: Final = 5.0
EXPIRY_S: Final = 20.0
"""A holder that has not written for this long is considered dead."""
OWNER_BYTES_MAX: Final = 1024
LOCK_WAIT_S: Final = 2.0
"""How long to wait for a directory's lock, which `--once` holds while it applies retention."""


class _NotRecordedError(StoreError):
    """The lock is free, but cannot be written."""


class StoreLock:
    """One process's handle on the lock of one store."""

    def __init__(self, store: Store, work_dir: Path, report_progress: ProgressCallback) -> None:
        self.store, self._report_progress = store, report_progress
        self.is_uncontested = False
        """It is held; or nobody holds it, but the store is too full to record that."""
        self.interval_s = 1.0 if isinstance(store, DirectoryStore) else HEARTBEAT_S
        """How often `renew` must be called."""
        self._me = f"{socket.gethostname()} {secrets.token_hex(8)}"
        self._file = work_dir / f"{NAME}-{secrets.token_hex(4)}"
        self._beats = 0
        self._lock: FileLock | None = None

    async def renew(self) -> None:
        """Acquire or renew the lock.

        Raises:
            RefusedError: another process holds it.
            StoreError
        """
        try:
            await self._renew()
        except BaseException as error:
            self.is_uncontested = isinstance(error, _NotRecordedError)
            raise
        self.is_uncontested = True

    async def _renew(self) -> None:
        if isinstance(self.store, DirectoryStore):
            await to_daemon_thread(self._lock_directory, self.store)
        elif self._beats:
            await self._check()
            await to_daemon_thread(self._write)
        else:
            await self._take_over()

    def _lock_directory(self, store: DirectoryStore) -> None:
        with translate_store_errors(store.url):
            store.check_present()
            if self._lock is not None and not self._lock.has_name():  # another disk was mounted
                self._unlock()
            try:
                self._lock = self._lock or FileLock(store.directory / LOCK, wait_s=LOCK_WAIT_S)
            except ConfigError:
                raise self._refusal(socket.gethostname()) from None
            except OSError as error:
                if error.errno not in {errno.ENOSPC, errno.EDQUOT}:
                    raise
                raise _NotRecordedError(f"the store {store.url}: {error.strerror}") from error

    def _unlock(self) -> None:
        lock, self._lock = self._lock, None
        if lock is not None:
            lock.release()

    async def _take_over(self) -> None:
        before = await to_daemon_thread(self._read)
        if before and not before.startswith(self._me):
            self._report_progress(
                f"checking for {EXPIRY_S:g} s whether another service uses {self.store.url}"
            )
            deadline_s = monotonic_s() + EXPIRY_S
            while monotonic_s() < deadline_s and (holder := await to_daemon_thread(self._read)):
                if holder != before:
                    raise self._refusal(before)
                await asyncio.sleep(HEARTBEAT_S / 5)
        await to_daemon_thread(self._write)
        await asyncio.sleep(HEARTBEAT_S / 5)  # if two start together, the later writer wins
        await self._check()

    async def release(self) -> None:
        self.is_uncontested = False
        if self._lock is not None:
            self._unlock()
        elif self._beats:
            with suppress(StoreError, RefusedError):
                await self._check()
                await to_daemon_thread(self.store.remove, NAME)

    async def _check(self) -> None:
        holder = await to_daemon_thread(self._read)
        if holder and not holder.startswith(self._me):
            raise self._refusal(holder)

    def _refusal(self, other: str) -> RefusedError:
        return RefusedError(
            f"another backup service uses {self.store.url}, on {other.partition(' ')[0]}",
            "stop that one, or give this one a store of its own",
        )

    def _read(self) -> str:
        assert isinstance(self.store, RemoteStore | SftpStore)
        try:
            return self.store.read_head(NAME, OWNER_BYTES_MAX).decode(errors="replace")
        except StoreError as error:
            if isinstance(error.__cause__, FileNotFoundError):
                return ""
            raise

    def _write(self) -> None:
        self._file.write_text(f"{self._me} {secrets.token_hex(4)}")
        try:
            self.store.put(NAME, self._file)
        except StoreError as error:  # servers have no common error for being full
            raise _NotRecordedError(str(error)) from error
        self._beats += 1
