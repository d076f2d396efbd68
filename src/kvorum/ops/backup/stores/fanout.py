"""Runs one operation on several stores concurrently; at least one must succeed.

A store that falls behind does not hold up the others. Its call goes on, and it gets no new work
until that returns: whether it is slow or dead is for its transport's timeouts to decide.
`StoreSync` then copies what it missed.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from pathlib import Path
from queue import Empty, SimpleQueue
from tempfile import NamedTemporaryFile
from threading import Thread
from typing import Final
from weakref import WeakKeyDictionary

from kvorum.clock import monotonic_s
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.store import Store, digest_of
from kvorum.ops.errors import ProgressCallback

GRACE_S: Final = 10.0
"""How long to wait for the other stores after the first success."""

Work = Callable[[Store], object]
Results = SimpleQueue[tuple[Store, Exception | None]]

_behind: WeakKeyDictionary[Store, Thread] = WeakKeyDictionary()
"""The thread of each store that fell behind."""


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
    if len(stores) == 1:
        work(stores[0])
        return set(stores)
    errors, waiting, done, results = [], dict[Store, Thread](), set[Store](), Results()
    for store in stores:
        if is_busy(store):
            errors.append(
                StoreError(
                    f"the store {store.url} is not responding in time; it will be synced later"
                )
            )
            continue
        waiting[store] = Thread(target=_run, args=(store, work, results), daemon=True)
        waiting[store].start()
    deadline_s: float | None = None
    while waiting:
        try:
            store, error = results.get(
                timeout=None if deadline_s is None else max(deadline_s - monotonic_s(), 0)
            )
        except Empty:
            break
        del waiting[store]
        if error is None:
            done.add(store)
            deadline_s = deadline_s or monotonic_s() + grace_s
        elif isinstance(error, StoreError):
            errors.append(error)
        else:
            raise error
    _behind.update(waiting)
    errors += [
        StoreError(f"the store {item.url} is not responding in time; it will be synced later")
        for item in waiting
    ]
    if deadline_s is None:
        raise errors[0]
    for failure in errors:
        report_progress(str(failure))
    return done


def is_busy(store: Store) -> bool:
    """Return whether a store is still at work that `run_on_stores` did not wait for."""
    return store in _behind and _behind[store].is_alive()


def wait_until_idle(store: Store, timeout_s: float | None = None) -> bool:
    """Wait for the work that a store is busy with now. Return whether it has ended."""
    if (thread := _behind.get(store)) is not None:
        thread.join(timeout_s)
    return thread is None or not thread.is_alive()


def _run(store: Store, work: Work, results: Results) -> None:
    try:
        work(store)
    except Exception as error:  # re-raised by the caller
        results.put((store, error))
    else:
        results.put((store, None))


def sha256_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def put_verified(store: Store, name: str, path: Path, sha256: str = "") -> None:
    """Store a file and verify it by reading it back. Pass its `sha256` if it is known.

    Raises:
        StoreError: the write failed, or the checksum differs; the file is then removed.
    """
    expected = sha256 or sha256_of(path)  # first: a hung store may outlive the file
    store.put(name, path)
    if digest_of(store, name) != expected:
        store.remove(name)
        raise StoreError(
            f"the store {store.url}: {name} was corrupt when read back, and was removed"
        )


def put_marker(store: Store, name: str) -> None:
    """Store an empty file, whose name is the information. It fits on a full disk."""
    with NamedTemporaryFile() as empty:
        store.put(name, Path(empty.name))
