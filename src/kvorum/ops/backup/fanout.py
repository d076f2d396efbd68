"""The same work at several stores at once. One must do it, and none waits long for another.

A store that hangs is left to itself, and gets no other work until it has ended. What it misses is
copied to it later (`copying`).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Final
from weakref import WeakKeyDictionary

from kvorum.clock import monotonic_s
from kvorum.ops.backup.errors import StoreError
from kvorum.ops.backup.store import Store, digest_of
from kvorum.ops.errors import Say

GRACE_S: Final = 10.0
"""When one store has done it, so long for the others."""

Work = Callable[[Store], object]
Ended = SimpleQueue[tuple[Store, Exception | None]]

_hanging: WeakKeyDictionary[Store, Thread] = WeakKeyDictionary()
"""The work of each store that was not waited for."""


def in_any(
    stores: Sequence[Store], work: Work, say: Say, *, grace_s: float = GRACE_S
) -> set[Store]:
    """Do something with each store; return when one has done it, and the others had their time.

    Returns:
        The stores that did it.

    Raises:
        StoreError: none did.
    """
    if len(stores) == 1:
        work(stores[0])
        return set(stores)
    errors, waiting, done, ended = [], dict[Store, Thread](), set[Store](), Ended()
    for store in stores:
        if store in _hanging and _hanging[store].is_alive():
            errors.append(StoreError(f"the store {store.url} hangs; it gets this later"))
            continue
        waiting[store] = Thread(target=_do, args=(store, work, ended), daemon=True)
        waiting[store].start()
    give_up_s: float | None = None
    while waiting:
        try:
            store, error = ended.get(
                timeout=None if give_up_s is None else max(give_up_s - monotonic_s(), 0)
            )
        except Empty:
            break
        del waiting[store]
        if error is None:
            done.add(store)
            give_up_s = give_up_s or monotonic_s() + grace_s
        elif isinstance(error, StoreError):
            errors.append(error)
        else:
            raise error
    _hanging.update(waiting)
    errors += [StoreError(f"the store {one.url} hangs; it gets this later") for one in waiting]
    if give_up_s is None:
        raise errors[0]
    for failure in errors:
        say(str(failure))
    return done


def _do(store: Store, work: Work, ended: Ended) -> None:
    try:
        work(store)
    except Exception as error:  # the caller raises it
        ended.put((store, error))
    else:
        ended.put((store, None))


def sha256_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def put_proved(store: Store, name: str, path: Path) -> None:
    """Store a file and read it back.

    Raises:
        StoreError: the store does not take it, or has something else now; then it was removed.
    """
    expected = sha256_of(path)  # before a store that hangs can outlive the file
    store.put(name, path)
    if digest_of(store, name) != expected:
        store.remove(name)
        raise StoreError(f"the store {store.url}: {name} came back damaged, and was removed")
