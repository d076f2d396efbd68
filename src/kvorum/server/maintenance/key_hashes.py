"""HashKV, computed in steps so that it does not block requests."""

import asyncio
from typing import NamedTuple

from kvorum.errors import CorruptionError
from kvorum.mvcc.hashing import HashKV
from kvorum.mvcc.store import Store
from kvorum.proto.alarms import data_loss_status
from kvorum.runtime.clock import monotonic_s
from kvorum.server.apply.compaction_pace import COMPACTION_POLL_S
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.scheduling.time_budget import Background, next_turn


class Hashed(NamedTuple):
    """The KV hash at `revision`."""

    value: int
    compact_revision: int
    revision: int
    is_settled: bool = True
    """If False, a consistent peer may have a different hash; see `HashKV.is_settled`."""


class _Run:
    """One hash computation, shared by all concurrent callers."""

    __slots__ = ("is_done", "job", "turn", "waiters")

    def __init__(self, job: HashKV) -> None:
        self.job = job
        self.is_done = False
        self.waiters = 0
        self.turn = asyncio.Lock()
        """Its holder runs the steps. If that one is cancelled, the next continues."""


class KeyHashes:
    """Computes KV hashes in steps, and coalesces equal requests."""

    def __init__(self, store: Store, counters: MemberCounters) -> None:
        self._store = store
        self._counters = counters
        self._runs: dict[tuple[int, int, int], _Run] = {}

    async def at(self, revision: int) -> Hashed:
        """Return the KV hash at a revision (0: current).

        For a compacted revision this is the compaction's hash, which peers compare with theirs.
        Recording those may start only with this request, which then finds none, as after a restart.

        Raises:
            CompactedError, FutureRevisionError
            StatusError: the database is damaged.
        """
        store = self._store
        if revision > 0:  # for a compaction, 0 is a real revision and not "current"
            if revision <= store.compact_revision and store.rules.hash_compactions:
                store.compaction_hashes.enabled = True
            # Help a compaction at this revision to finish its hash.
            while any(
                compaction.revision == revision and compaction.is_hashing
                for compaction in store.compactions
            ):
                if store.compactions[0].is_hashing and store.step_compaction():
                    store.backend.maybe_commit_nowait()
                    await next_turn(Background.HASH)
                else:  # an earlier compaction deletes at its own pace
                    await asyncio.sleep(COMPACTION_POLL_S)
            cached = store.compaction_hashes.at(revision)
            if cached is not None:
                return Hashed(cached.value, cached.compact_revision, cached.revision)
        started_s = monotonic_s()
        cache_key = (revision or store.revision, store.compact_revision, store.reloads)
        run = self._runs.get(cache_key)
        if run is None:
            run = self._runs[cache_key] = _Run(HashKV(store, revision))
        job = run.job
        run.waiters += 1
        try:
            async with run.turn:
                while not run.is_done and not job.is_void:
                    run.is_done = job.step()
                    await next_turn(Background.HASH)
        except CorruptionError:
            raise data_loss_status() from None
        finally:
            run.waiters -= 1
            if not run.waiters:
                job.close()
                del self._runs[cache_key]
        if not run.is_done:  # a leader's snapshot or a compaction has taken its rows away
            return await self.at(revision)
        self._counters.hash_kv_s.observe(monotonic_s() - started_s)
        return Hashed(job.result(), job.compact_revision, job.revision, job.is_settled)
