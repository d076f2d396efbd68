"""Runs the checks of a writing transaction that can take long, without blocking the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import TypeVar

from kvorum.mvcc import checks
from kvorum.mvcc.store import Store
from kvorum.mvcc.txn_limits import DryRun
from kvorum.proto.rpc_pb2 import TxnRequest
from kvorum.server.api.range import RangeReader
from kvorum.server.interfaces.time_budget import next_turn

_T = TypeVar("_T")


class TxnChecker:
    """Checks one transaction at a time, so that a burst of them costs the loop no more than one."""

    def __init__(self, store: Store, range_reader: RangeReader) -> None:
        self._store = store
        self._range_reader = range_reader

    async def on_thread(self, check: Callable[[], _T]) -> _T:
        """Run a check that reads only the request."""
        async with self._range_reader.txn_check_lock:
            return await asyncio.to_thread(check)

    def passes_inline(self, request: TxnRequest, lookups: Sequence[checks.Lookup]) -> bool:
        """Return whether `check_read_work` passes in one step. If not, that method has to decide.

        Raises:
            TooManyKeysError
        """
        if checks.is_small(lookups):
            return True
        if self._range_reader.is_busy:
            return False
        work = self._store.work
        try:
            with closing(DryRun(self._store, request, lookups)) as dry_run:
                return dry_run.step()
        finally:
            self._range_reader.charge(self._store.work - work)

    async def check_read_work(self, request: TxnRequest, lookups: Sequence[checks.Lookup]) -> None:
        """Reject a transaction whose compares and ranges would block apply for too long.

        Raises:
            TooManyKeysError
        """
        async with self._range_reader.txn_check_lock:
            with closing(DryRun(self._store, request, lookups)) as dry_run:
                passed = not lookups
                while not passed:
                    await next_turn()
                    passed = dry_run.step()
