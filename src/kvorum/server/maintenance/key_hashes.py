"""Hashes of a member's keys, made without holding up its clients."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from kvorum.clock import monotonic_s
from kvorum.mvcc.hashing import HashKV
from kvorum.mvcc.store import Store
from kvorum.server.metrics.counters import MemberCounters


class Hashed(NamedTuple):
    """A hash of the keys at `revision`."""

    value: int
    compact_revision: int
    revision: int
    is_settled: bool = True
    """False: others that hold the same keys may have another one; see `HashKV.is_settled`."""


class _Run:
    """One walk over the keys, for all who ask for the same hash meanwhile."""

    __slots__ = ("askers", "is_done", "job", "turn")

    def __init__(self, job: HashKV) -> None:
        self.job = job
        self.is_done = False
        self.askers = 0
        self.turn = asyncio.Lock()
        """Who has it takes the steps; if that one gives up, the next goes on from there."""


class KeyHashes:
    """Makes hashes in steps. Who asks for the same hash at the same time shares the work."""

    def __init__(self, store: Store, counters: MemberCounters) -> None:
        self._store = store
        self._counters = counters
        self._runs: dict[tuple[int, int, int], _Run] = {}

    async def at(self, revision: int) -> Hashed:
        """The hash of the keys at a revision; 0: the newest.

        Of a revision that was compacted it is the hash that the compaction has made, or is making:
        what other members compare with theirs.

        Raises:
            CompactedError, FutureRevisionError
        """
        store = self._store
        if revision > 0:  # a compaction may be at 0, which is a revision there and not the newest
            while any(one.revision == revision and one.is_hashing for one in store.compactions):
                store.step_compaction()
                store.backend.maybe_commit_nowait()
                await _next_turn()
            made = store.compaction_hashes.at(revision)
            if made is not None:
                return Hashed(made.value, made.compact_revision, made.revision)
        begun_s = monotonic_s()
        wanted = (revision or store.revision, store.compact_revision, store.reloads)
        run = self._runs.get(wanted)
        if run is None:
            run = self._runs[wanted] = _Run(HashKV(store, revision))
        job = run.job
        run.askers += 1
        try:
            async with run.turn:
                while not run.is_done and not job.is_void:
                    run.is_done = job.step()
                    await _next_turn()
        finally:
            run.askers -= 1
            if not run.askers:
                job.close()
                del self._runs[wanted]
        if not run.is_done:
            return await self.at(revision)
        self._counters.hash_kv_s.observe(monotonic_s() - begun_s)
        return Hashed(job.result(), job.compact_revision, job.revision, job.is_settled)


async def _next_turn() -> None:
    """Let the loop serve others before the next step."""
    await asyncio.sleep(0)
