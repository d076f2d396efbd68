"""Runs the checks of a writing transaction that can take long, without blocking the event loop.

`lookups` are its reads. A *dry run* adds up their cost in steps (`mvcc.txn_limits`).
"""

from collections.abc import Callable, Sequence
from contextlib import closing

from kvorum.mvcc import checks
from kvorum.mvcc.store import Store
from kvorum.mvcc.txn_limits import DryRun
from kvorum.proto.rpc_pb2 import Compare, TxnRequest
from kvorum.server.scheduling.fair_semaphore import FairSemaphore
from kvorum.server.scheduling.inline_reads import RangeReader
from kvorum.server.scheduling.time_budget import current_client, next_turn


class TxnChecker:
    """Clients take turns for its one thread, and for a long dry run, which may hold 128 MiB."""

    def __init__(self, store: Store, range_reader: RangeReader) -> None:
        self._store = store
        self._range_reader = range_reader
        self._thread = FairSemaphore(1)
        self._long_check = FairSemaphore(1)

    async def on_thread[T](self, check: Callable[[], T]) -> T:
        """Run a check that reads only the request."""
        return await self._thread.run_on_thread(current_client.get(), check)

    def passes_inline(self, request: TxnRequest, lookups: Sequence[checks.Lookup]) -> bool:
        """Return whether `check_read_work` passes in one step. If not, that method has to decide.

        Raises:
            TooManyKeysError, ReadTooLargeError
            CorruptionError: it compares a damaged value. Applying it would stop this member.
        """
        if checks.is_small(lookups):
            for lookup in lookups:
                if isinstance(lookup, Compare):
                    self._store.kv_at(lookup.key, self._store.revision)  # raises on damage
            return True
        if self._range_reader.is_busy:
            return False
        work_before = self._store.work
        try:
            with closing(DryRun(self._store, request, lookups)) as dry_run:
                return dry_run.step()
        finally:
            self._range_reader.charge(self._store.work - work_before)

    async def check_read_work(self, request: TxnRequest, lookups: Sequence[checks.Lookup]) -> None:
        """Reject a transaction that would block apply for too long, or return too much.

        Raises:
            TooManyKeysError, ReadTooLargeError
        """
        if not lookups:
            return
        await next_turn()
        with closing(DryRun(self._store, request, lookups)) as dry_run:
            if dry_run.step():
                return  # a short check does not wait for the end of a long one
        async with self._long_check.acquire(current_client.get()):
            with closing(DryRun(self._store, request, lookups)) as dry_run:
                passed = False
                while not passed:
                    await next_turn()
                    passed = dry_run.step()
