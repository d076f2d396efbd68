"""Runs one operation on several stores concurrently; at least one must succeed.

A store that falls behind does not hold up the others. Its call goes on, and it gets no new work
until that returns: whether it is slow or dead is for its transport's timeouts to decide.
`StoreSync` then copies what it missed.
"""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import Future, as_completed, wait
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary

from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.store import Store
from kvorum.ops.operation.errors import ProgressCallback
from kvorum.runtime.threads import start_call

GRACE_S: Final = 10.0
"""How long to wait for the other stores after the first success."""

Work = Callable[[Store], object]

_behind: WeakKeyDictionary[Store, Future[object]] = WeakKeyDictionary()
"""The call of each store that fell behind."""


async def to_daemon_thread[T](work: Callable[..., T], *arguments: object) -> T:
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
