"""Runs one operation on several stores concurrently; at least one must succeed.

A store that falls behind does not hold up the others. Its call goes on, and it gets no new work
until that returns: whether it is slow or dead is for its transport's timeouts to decide.
`StoreSync` then copies what it missed.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable, Sequence
from concurrent.futures import Future, as_completed, wait
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final, TypeVar
from weakref import WeakKeyDictionary

from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.store import DirectoryStore, Store, digest_of
from kvorum.ops.errors import ProgressCallback
from kvorum.threads import start_call

T = TypeVar("T")

GRACE_S: Final = 10.0
"""How long to wait for the other stores after the first success."""

Work = Callable[[Store], object]

_behind: WeakKeyDictionary[Store, Future[object]] = WeakKeyDictionary()
"""The call of each store that fell behind."""


async def to_daemon_thread(work: Callable[..., T], *arguments: object) -> T:
    """Run a blocking call in a daemon thread, so that a hung store cannot block process exit."""
    return await asyncio.wrap_future(start_call(partial(work, *arguments)))


def run_on_stores(
    stores: Sequence[Store],
    work: Work,
    report_progress: ProgressCallback,
    *,
    grace_s: float = GRACE_S,
) -> set[Store]:
    """Run `work` on each store; return `grace_s` after the first success at the latest.

    Returns:
        The stores on which it succeeded.

    Raises:
        StoreError: it failed on all of them.
    """
    calls = {store: start_call(partial(work, store)) for store in stores if not is_busy(store)}
    for call in as_completed(calls.values()):
        if call.exception() is None:
            wait(calls.values(), grace_s)
            break
    done, errors = set(), []
    for store in stores:
        try:
            if store not in calls or not calls[store].done():
                _behind[store] = calls.get(store) or _behind[store]
                raise StoreError(
                    f"the store {store.url} is not responding in time; it will be synced later"
                )
            calls[store].result()
            done.add(store)
        except StoreError as error:
            errors.append(error)
    if not done:
        raise errors[0]
    for failure in errors:
        report_progress(str(failure))
    return done


def is_busy(store: Store) -> bool:
    """Return whether a store is still at work that `run_on_stores` did not wait for."""
    return not wait_until_idle(store, 0)


def wait_until_idle(store: Store, timeout_s: float | None = None) -> bool:
    """Wait for the work that a store is busy with now. Return whether it has ended."""
    return store not in _behind or bool(wait([_behind[store]], timeout_s).done)


def sha256_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def put_verified(store: Store, name: str, path: Path, sha256: str = "") -> None:
    """Store a file and verify it by reading it back. Pass its `sha256` if it is known.

    Raises:
        StoreError: the write failed, or the checksum differs; the file is then removed.
    """
    expected = sha256 or sha256_of(path)  # first: a hung store may outlive the file
    try:
        store.put(name, path)
    except StoreError:
        # An earlier attempt may have arrived and lost only its response. A store without overwrites
        # then denies every retry. In a directory, though, it may be the fsync that failed.
        with suppress(StoreError):
            if not isinstance(store, DirectoryStore) and digest_of(store, name) == expected:
                return
        raise
    if digest_of(store, name) != expected:
        store.remove(name)
        raise StoreError(
            f"the store {store.url}: {name} was corrupt when read back, and was removed"
        )


def put_bytes(store: Store, name: str, content: bytes = b"") -> None:
    """Store and verify a small file. An empty one is a marker, which fits on a full disk."""
    with NamedTemporaryFile(buffering=0) as file:
        file.write(content)
        put_verified(store, name, Path(file.name))
