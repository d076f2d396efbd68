"""The lock of one cluster in a store. It admits one service, and only its holder applies retention.

A lock has a scope, which is a path. Two locks conflict if one's scope starts with the other's:

    ()                  the whole store, as release 0.3.0 and older lock it
    (cluster,)          all backups with a cluster ID, in the cluster's primary store
    (cluster, primary)  in a secondary store, those that come from one primary store. Clusters that
                        were started with the same flags have the same ID, and may share it.

In a directory these are file locks, which end with the process: an exclusive one for the scope, and
a shared one for each scope above. In a remote store a lock is an object that the holder rewrites
every `HEARTBEAT_S`, and a contender watches whether it changes. So no clocks are compared.
"""

import asyncio
import errno
import secrets
import socket
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from kvorum.errors import ConfigError
from kvorum.ops.backup.stores.errors import StoreError, translate_store_errors
from kvorum.ops.backup.stores.fanout import to_daemon_thread
from kvorum.ops.backup.stores.remote import RemoteStore
from kvorum.ops.backup.stores.sftp import SftpStore
from kvorum.ops.backup.stores.store import DirectoryStore, Store, place_of
from kvorum.ops.operation.errors import ProgressCallback, RefusedError
from kvorum.runtime.clock import monotonic_s
from kvorum.storage.dirlock import FileLock

HEARTBEAT_S: Final = 5.0
EXPIRY_S: Final = 20.0
"""A holder that has not written for this long is considered dead."""
OWNER_BYTES_MAX: Final = 1024
LOCK_WAIT_S: Final = 2.0
"""How long to wait for a directory's lock, which `--once` holds while it applies retention."""


class StoreLock:
    """One process's handle on a cluster's lock in `store`. `primary` is that cluster's --store."""

    def __init__(self, store: Store, primary: Store, report_progress: ProgressCallback) -> None:
        self.store, self._report_progress = store, report_progress
        self.interval_s = 1.0 if isinstance(store, DirectoryStore) else HEARTBEAT_S
        """How often `renew` must be called."""
        self._me = f"{socket.gethostname()} {secrets.token_hex(8)}"
        self._origin = [] if store is primary else [sha256(place_of(primary)).hexdigest()[:8]]
        """The second part of the scope, in a secondary store."""
        self._scope: list[str] = []
        self._turn = asyncio.Lock()  # one `renew` at a time
        self._files: list[FileLock] = []
        self._objects: set[str] | None = None
        """The lock objects in the scope that are known to exist; None before the takeover."""
        self._expired: set[str] = set()
        """The contents of other holders' lock objects when the takeover began.

        A live holder writes new contents at each heartbeat, so unchanged contents mean a dead one.
        They are remembered because a store that forbids overwrites keeps such an object.
        """
        self._has_warned = False

    async def renew(self, cluster_id: str) -> None:
        """Acquire or renew the lock. If it is free but cannot be written, warn and go on.

        Raises:
            RefusedError: another process holds it.
            StoreError
        """
        async with self._turn:
            if self._scope[:1] != [cluster_id]:  # a restore gives the cluster a new ID
                await self.release()
                self._scope = [cluster_id, *self._origin]
            if isinstance(self.store, DirectoryStore):
                await to_daemon_thread(self._lock_directory, self.store)
            elif self._objects is None:
                await self._take_over()
            else:
                await to_daemon_thread(self._check, self._objects)
                await to_daemon_thread(self._write, self._objects)

    async def release(self) -> None:
        self._unlock_directory()
        objects, self._objects = self._objects, None
        if objects:
            with suppress(StoreError, RefusedError):
                await to_daemon_thread(self._check, objects)
                await to_daemon_thread(self.store.remove, "-".join(["owner", *self._scope]))

    def _lock_directory(self, store: DirectoryStore) -> None:
        with translate_store_errors(store.url, "lock"):
            store.check_present()
            if not all(file.has_name() for file in self._files):  # another disk was mounted
                self._unlock_directory()
            try:
                for depth in range(len(self._files), len(self._scope) + 1):
                    path = store.directory / "-".join([".lock", *self._scope[:depth]])
                    is_above = depth < len(self._scope)
                    self._files.append(FileLock(path, wait_s=LOCK_WAIT_S, shared=is_above))
            except ConfigError:
                raise self._refusal(socket.gethostname()) from None
            except OSError as error:
                if error.errno not in {errno.ENOSPC, errno.EDQUOT}:
                    raise
                self._warn(error)

    def _unlock_directory(self) -> None:
        while self._files:
            self._files.pop().release()

    async def _take_over(self) -> None:
        """Take a remote lock, once the other holders have been silent for `EXPIRY_S`, or left."""
        objects = await to_daemon_thread(self._list)
        self._expired = set(await to_daemon_thread(self._read_others, objects))
        if self._expired:
            self._report_progress(
                f"checking for {EXPIRY_S:g} s whether another service uses {self.store.url}"
            )
        deadline_s = monotonic_s() + EXPIRY_S
        while monotonic_s() < deadline_s and await to_daemon_thread(self._check, objects):  # noqa: ASYNC110
            await asyncio.sleep(HEARTBEAT_S / 5)
        for name in objects:
            with suppress(StoreError):  # then every takeover has to wait for it
                await to_daemon_thread(self.store.remove, name)
        await to_daemon_thread(self._write, set())
        await asyncio.sleep(HEARTBEAT_S / 5)  # if two start together, the later writer wins
        objects = await to_daemon_thread(self._list)
        await to_daemon_thread(self._check, objects)
        self._objects = objects

    def _list(self) -> set[str]:
        """Find the locks by a listing: S3 may answer 403 for a key that does not exist."""
        own = ["owner", *self._scope]
        paths = (name.split("-") for name in self.store.names())
        return {"-".join(path) for path in paths if path[: len(own)] == own[: len(path)]}

    def _read_others(self, objects: set[str]) -> list[str]:
        assert isinstance(self.store, RemoteStore | SftpStore)
        holders = (self.store.read_head(name, OWNER_BYTES_MAX) for name in objects)
        texts = (holder.decode(errors="replace") for holder in holders if holder)
        return [text for text in texts if not text.startswith(self._me)]

    def _check(self, objects: set[str]) -> bool:
        """Return whether the lock object of another holder is still there, unchanged.

        Raises RefusedError if one has been written since the takeover began: its holder is alive.
        """
        holders = self._read_others(objects)
        for holder in set(holders) - self._expired:
            raise self._refusal(holder)
        return bool(holders)

    def _write(self, objects: set[str]) -> None:
        name = "-".join(["owner", *self._scope])
        try:
            with NamedTemporaryFile(buffering=0) as file:
                file.write(f"{self._me} {secrets.token_hex(4)}".encode())
                self.store.put(name, Path(file.name))
            objects.add(name)
        except StoreError as error:  # it is full, or allows no overwrites
            self._warn(error)

    def _warn(self, error: Exception) -> None:
        if not self._has_warned:
            self._report_progress(f"warning: a second service would not see the lock: {error}")
        self._has_warned = True

    def _refusal(self, other: str) -> RefusedError:
        return RefusedError(
            f"another backup service uses {self.store.url}, on {other.partition(' ')[0]}",
            "stop that one, or give this one a store of its own",
        )
