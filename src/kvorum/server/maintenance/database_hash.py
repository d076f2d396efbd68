"""Maintenance.Hash, computed in steps so that it does not block requests."""

import asyncio
from collections.abc import Awaitable, Callable

from kvorum.errors import Code, CorruptionError, StatusError, describe_error
from kvorum.mvcc.hashing import hash_database
from kvorum.mvcc.store import Store
from kvorum.proto.alarms import data_loss_status
from kvorum.runtime.clock import monotonic_s
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.scheduling.time_budget import Background, next_turn
from kvorum.storage.bbolt import BoltFile


class DatabaseHash:
    """Hashes all buckets, except rows that may differ between consistent members.

    A hash pins a commit, so one runs at a time. Callers that arrive meanwhile share the next.
    """

    def __init__(
        self, store: Store, wait_committed: Callable[[], Awaitable[None]], counters: MemberCounters
    ) -> None:
        self._store = store
        self._wait_committed = wait_committed
        self._counters = counters
        self._turn = asyncio.Lock()
        self._begun_count = 0
        self._last = (0, 0)
        """The last hash's number among those begun, and its value."""

    async def get(self) -> int:
        """Return a hash that covers all that was applied before the call.

        Raises:
            StatusError: the database cannot be committed or read.
            StoppedError: the member is stopping.
        """
        wanted = self._begun_count + 1
        async with self._turn:
            if self._last[0] < wanted:  # no hash that began after this call has ended
                self._begun_count += 1
                started_s = monotonic_s()
                await self._wait_committed()
                try:
                    self._last = (self._begun_count, await self._hash_last_commit())
                except CorruptionError as error:
                    self._store.backend.on_damage(error)
                    raise data_loss_status() from None
                except OSError as error:
                    reason = describe_error(error)
                    raise StatusError(Code.UNKNOWN, f"etcdserver: {reason}") from error
                self._counters.hash_s.observe(monotonic_s() - started_s)
            return self._last[1]

    async def _hash_last_commit(self) -> int:
        view = self._store.backend.open_view()
        try:
            file = BoltFile(view.path, view.fd, [view.meta])  # the view closes the descriptor
            value = 0
            for value in hash_database(file, self._store.rules.hash_ignored_meta):  # noqa: B007
                await next_turn(Background.HASH)
            return value
        finally:
            view.release()
