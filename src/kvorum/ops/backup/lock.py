"""A store's lock: one service at a time uses it, and only the holder applies retention.

In a folder this is a file lock, which ends with the process. Elsewhere it is an object that its
owner writes anew every `BEAT_S`; who finds one watches whether it changes. So no clocks are
compared, and what a killed service left is taken over after `DEAD_S`.
"""

from __future__ import annotations

import asyncio
import secrets
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvorum.clock import monotonic_s
from kvorum.errors import ConfigError
from kvorum.ops.backup.errors import StoreError, failures_told
from kvorum.ops.backup.sftp import SftpStore
from kvorum.ops.backup.store import FolderStore, RemoteStore, Store
from kvorum.ops.backup.threads import apart
from kvorum.ops.errors import RefusedError, Say
from kvorum.storage.dirlock import FileLock

NAME: Final = "owner"
LOCK: Final = ".lock"
BEAT_S: Final = 5.0
DEAD_S: Final = 20.0
"""An owner who has not written for so long is gone."""
OWNER_BYTES_MAX: Final = 1024
LOCK_WAIT_S: Final = 2.0
"""For the lock of a folder, which `--once` holds while it applies retention."""


class Claim:
    """The lock of one store, as one process sees it."""

    def __init__(self, store: Store, workplace: Path, say: Say) -> None:
        self.store, self._say = store, say
        self.is_held = False
        self.interval_s = 1.0 if isinstance(store, FolderStore) else BEAT_S
        """How often `renew` is to be called."""
        self._me = f"{socket.gethostname()} {secrets.token_hex(8)}"
        self._file = workplace / f"{NAME}-{secrets.token_hex(4)}"
        self._beats = 0
        self._lock: FileLock | None = None

    async def renew(self) -> None:
        """Become the owner, or stay it.

        Raises:
            RefusedError: another process is.
            StoreError
        """
        try:
            await self._renew()
        except BaseException:
            self.is_held = False
            raise
        self.is_held = True

    async def _renew(self) -> None:
        if isinstance(self.store, FolderStore):
            await apart(self._lock_folder, self.store)
        elif self._beats:
            await self._check()
            await apart(self._write)
        else:
            await self._take_over()

    def _lock_folder(self, store: FolderStore) -> None:
        with failures_told(store.url):
            store.check_present()
            if self._lock is not None and not self._lock.has_name():  # another disk was mounted
                self._unlock()
            try:
                self._lock = self._lock or FileLock(store.folder / LOCK, wait_s=LOCK_WAIT_S)
            except ConfigError:
                raise self._refusal(socket.gethostname()) from None

    def _unlock(self) -> None:
        lock, self._lock = self._lock, None
        if lock is not None:
            lock.release()

    async def _take_over(self) -> None:
        before = await apart(self._read)
        if before and not before.startswith(self._me):
            self._say(f"looking for {DEAD_S:g} s whether another service uses {self.store.url}")
            give_up_s = monotonic_s() + DEAD_S
            while monotonic_s() < give_up_s and (found := await apart(self._read)):
                if found != before:
                    raise self._refusal(before)
                await asyncio.sleep(BEAT_S / 5)
        await apart(self._write)
        await asyncio.sleep(BEAT_S / 5)  # of two who began together, the later writer stays
        await self._check()

    async def release(self) -> None:
        self.is_held = False
        if self._lock is not None:
            self._unlock()
        elif self._beats:
            with suppress(StoreError, RefusedError):
                await self._check()
                await apart(self.store.remove, NAME)

    async def _check(self) -> None:
        found = await apart(self._read)
        if found and not found.startswith(self._me):
            raise self._refusal(found)

    def _refusal(self, other: str) -> RefusedError:
        return RefusedError(
            f"another backup service uses {self.store.url}, on {other.partition(' ')[0]}",
            "stop that one, or give this one a store of its own",
        )

    def _read(self) -> str:
        assert isinstance(self.store, RemoteStore | SftpStore)
        try:
            return self.store.beginning(NAME, OWNER_BYTES_MAX).decode(errors="replace")
        except StoreError as error:
            if isinstance(error.__cause__, FileNotFoundError):
                return ""
            raise

    def _write(self) -> None:
        self._file.write_text(f"{self._me} {secrets.token_hex(4)}")
        self.store.put(NAME, self._file)
        self._beats += 1
