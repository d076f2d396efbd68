"""The lessor: leases are granted and revoked through Raft, and expired by the leader alone.

Every member applies grants, revokes and checkpoints here, and `mvcc` attaches keys. Renewals and
expiry are not replicated: the leader polls `expired` and `due_checkpoints`, and proposes the
results.

    follower ──promote──▶ leader: leases get an expiry, counted from now
    leader  ──demote───▶ follower: they have none

A new leader does not know the last renewals, so each lease gets its full TTL again, or its
checkpointed remaining TTL. Without checkpoints, frequent leader changes would keep a lease alive
forever. A *reset* is a checkpoint of 0, which restores the full TTL after a renewal.

Invariants
    I1  on a leader each lease has an entry in the expiry heap, at `lease.expiry_due`
    I2  `lease.expiry_due <= lease.expiry`, unless its revoke is in flight

Source: docs/facts/client.md, "Leases"; docs/facts/disk.md, "Buckets"; edge cases as in stock 3.5.1.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import ceil, inf
from typing import Final, final

from sortedcontainers import SortedList

from kvorum.base.histogram import Histogram, doubling
from kvorum.errors import (
    LeaseExistsError,
    LeaseNotFoundError,
    LeaseTtlTooLargeError,
    NotLeaderError,
)
from kvorum.lease.lease import MANY_KEYS, TTL_S_MAX, Lease, LeaseCheckpoint, decode
from kvorum.lease.queue import LeaseQueue, spread_expiries
from kvorum.storage.buckets import LEASE, lease_key
lazy from kvorum.storage.backend import Backend

TTL_SECONDS: Final = doubling(1.0, 24)
"""Histogram buckets of granted TTLs."""

REVOKES_PER_S_MAX: Final = 1_000
"""The rate limit of expiry. The caller of `expired` enforces it: 500 every 500 ms."""

CHECKPOINTS_PER_BATCH_MAX: Final = 1_000
"""Checkpoints in one Raft entry."""

CHECKPOINT_INTERVAL_S: Final = 300.0
RETRY_S: Final = 3.0
"""`expired` returns a lease again after this time, if it still has not been revoked."""

# `promote` spreads expiries to this rate, which leaves headroom for other expiring leases.
_PROMOTED_EXPIRIES_PER_S: Final = REVOKES_PER_S_MAX * 3 // 4
# Heap entries scanned per call. Renewed leases surface early, and 100,000 at once would block the
# event loop for 0.1 s.
_SCAN_MAX: Final = 5_000
# `all_keys` caches results for leases with more keys than this, for this many predicates.
_FEW_KEYS: Final = 16
_PREDICATES_MAX: Final = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class LessorStatistics:
    """Three current values, and counters since startup."""

    leases: int
    keys: int
    """Attached keys. Counting them takes O(leases)."""
    heap_entries: int
    granted_total: int
    revoked_total: int
    renewed_total: int


@final
class Lessor:
    """Grants, renews and revokes leases, and on the leader finds the expired ones.

    Not thread-safe.
    """

    def __init__(
        self,
        backend: Backend,
        clock: Callable[[], float],
        min_ttl_s: int,
        *,
        delete_keys: Callable[[Sequence[bytes]], None] | None = None,
        checkpoint_interval_s: float | None = CHECKPOINT_INTERVAL_S,
        retry_s: float = RETRY_S,
    ) -> None:
        """Load the leases from `backend`, as a follower.

        Args:
            backend: stores the rows.
            clock: a monotonic clock, in seconds.
            min_ttl_s: shorter TTLs are raised to this; see `min_ttl_s()`.
            delete_keys: deletes a revoked lease's keys from the store, in one revision.
            checkpoint_interval_s: the interval at which an unrenewed lease's remaining TTL is
                checkpointed; None disables checkpoints.
            retry_s: see `RETRY_S`.

        Raises:
            CorruptionError: the bucket has an invalid row.
        """
        assert min_ttl_s > 0
        self.delete_keys = delete_keys
        self._clock = clock
        self._min_ttl_s = min_ttl_s
        self._checkpoint_interval_s = (
            inf if checkpoint_interval_s is None else checkpoint_interval_s
        )
        self._retry_s = retry_s
        self._promoted_at = self._extension_s = 0.0
        self._granted_total = self._revoked_total = self._renewed_total = 0
        self.ttls_s = Histogram(TTL_SECONDS)
        """The TTLs of granted leases."""
        self.reload(backend)

    def reload(self, backend: Backend) -> None:
        """Reload the leases from `backend` after a leader's snapshot, as a follower.

        The store attaches the keys again.

        Raises:
            CorruptionError: the bucket has an invalid row.
        """
        self._backend = backend
        self._leases: dict[int, Lease] = {}
        for rows in backend.scan(LEASE):
            for key, value in rows:
                lease = decode(key, value, min_ttl_s=self._min_ttl_s)
                self._leases[lease.id] = lease
        self._expiries = LeaseQueue(self._is_expiry_current)
        self._checkpoints = LeaseQueue(self._is_checkpoint_current)
        self._resets: dict[int, None] = {}
        self.is_leader = False

    # Applied from Raft, on every member.

    def grant(self, lease_id: int, ttl_s: int) -> Lease:
        """Grant a lease. A TTL below the minimum, even a negative one, is raised to it.

        Raises:
            LeaseNotFoundError: the ID is 0. The server chooses an ID before it proposes.
            LeaseTtlTooLargeError: the TTL is above `TTL_S_MAX`.
            LeaseExistsError: the ID is in use, possibly by an expired lease not yet revoked.
        """
        if lease_id == 0:
            raise LeaseNotFoundError
        if ttl_s > TTL_S_MAX:
            raise LeaseTtlTooLargeError
        if lease_id in self._leases:
            raise LeaseExistsError
        lease = Lease(lease_id, max(ttl_s, self._min_ttl_s))
        self._leases[lease_id] = lease
        self._backend.put(LEASE, lease_key(lease_id), lease.encode())
        if self.is_leader:
            now = self._clock()
            lease.expiry = lease.expiry_due = now + lease.ttl
            self._expiries.push(lease.expiry_due, lease_id)
            self._plan_checkpoint(lease, now)
        self._granted_total += 1
        self.ttls_s.observe(lease.ttl)
        return lease

    def revoke(self, lease_id: int) -> None:
        """Delete the attached keys, in key order and in one revision, then the lease.

        Raises:
            LeaseNotFoundError: the lease does not exist; nothing was changed.
        """
        lease = self._lease(lease_id)
        if lease.keys:
            assert self.delete_keys is not None, "the server has not said how to delete keys"
            ordered, lease.ordered = lease.ordered, None  # not worth updating for each key
            self.delete_keys(sorted(ordered or lease.keys))
            assert not lease.keys, f"keys of {lease} were not detached by their deletion"
        del self._leases[lease_id]
        self._resets.pop(lease_id, None)
        self._backend.delete(LEASE, lease_key(lease_id))
        self._expiries.trim(len(self._leases))
        self._checkpoints.trim(len(self._leases))
        self._revoked_total += 1

    def checkpoint(self, lease_id: int, remaining_s: int) -> None:
        """Record the remaining TTL for a future leader; 0 means the full TTL.

        It is always stored. A leader that had forgotten it in a restart would renew the lease
        without a reset, and its successor would end the lease early.

        Raises:
            LeaseNotFoundError: the lease does not exist.
        """
        lease = self._lease(lease_id)
        lease.remaining_s = max(remaining_s, 0)
        self._backend.put(LEASE, lease_key(lease_id), lease.encode())
        if self.is_leader:
            now = self._clock()
            if lease.remaining_s and lease.expiry - now > lease.remaining_s:
                self._resets[lease_id] = None  # renewed while the checkpoint was in flight
            elif not lease.remaining_s and lease.expiry < self._promoted_at + lease.ttl:
                # The previous leader's reset: `promote` went by a checkpoint that was outdated.
                lease.expiry = self._promoted_at + lease.ttl + self._extension_s
            self._plan_checkpoint(lease, now)

    # On the leader.

    def promote(self, extend_s: float) -> None:
        """Become the primary: restart every lease's TTL, extended by `extend_s`.

        Expiries are spread out if they would exceed the revoke rate limit.
        """
        self.is_leader = True
        self._resets.clear()
        self._promoted_at = now = self._clock()
        self._extension_s = extend_s
        for lease in self._leases.values():
            lease.expiry = now + (lease.remaining_s or lease.ttl) + extend_s
        if len(self._leases) >= REVOKES_PER_S_MAX:
            spread_expiries(self._leases.values(), _PROMOTED_EXPIRIES_PER_S)
        for lease in self._leases.values():
            lease.expiry_due = lease.expiry
        self._expiries.replace((lease.expiry, lease.id) for lease in self._leases.values())
        self._checkpoints.replace(())
        for lease in self._leases.values():
            self._plan_checkpoint(lease, now)

    def demote(self) -> None:
        """Stop being the primary: no lease expires here."""
        self.is_leader = False
        self._resets.clear()
        self._expiries.replace(())
        self._checkpoints.replace(())

    def renew(self, lease_id: int) -> int:
        """Renew a lease and return its granted TTL.

        If `has_resets` is true afterwards, replicate `due_checkpoints` before responding. Otherwise
        a later leader could expire the lease early, by a checkpoint from before the renewal.

        Raises:
            NotLeaderError: forward the request to the leader.
            LeaseNotFoundError: the lease does not exist or has expired.
        """
        if not self.is_leader:
            raise NotLeaderError
        lease = self.extend(lease_id)
        if lease is None:
            raise LeaseNotFoundError
        if lease.remaining_s:
            self._resets[lease_id] = None
        self._renewed_total += 1
        return lease.ttl

    def plan_reset(self, lease_id: int) -> None:
        """Have `due_checkpoints` reset a renewed lease next: an older checkpoint is in flight."""
        self._resets.pop(lease_id, None)
        self._resets[lease_id] = None

    def extend(self, lease_id: int) -> Lease | None:
        """Restart a lease's TTL, for a renewal whose response has to wait.

        Returns:
            The lease, or None if it does not exist or has expired.
        """
        lease = self._leases.get(lease_id)
        now = self._clock()
        if lease is None or lease.expiry <= now:
            return None
        lease.expiry = expiry = now + lease.ttl
        if expiry < lease.expiry_due:  # `promote` had extended it beyond its TTL
            lease.expiry_due = expiry
            self._expiries.push(expiry, lease_id)
        if lease.checkpoint_due == inf and lease.ttl > self._checkpoint_interval_s:
            self._plan_checkpoint(lease, now)
        return lease

    def has_expired(self, lease_id: int) -> bool:
        """Return whether a lease's TTL has run out on this leader, and it is not revoked yet."""
        lease = self._leases.get(lease_id)
        return self.is_leader and lease is not None and lease.expiry <= self._clock()

    def expired(self, limit: int) -> list[int]:
        """Return up to `limit` expired leases to revoke, earliest first.

        A lease is returned again only after `retry_s`. Costs 0.2 µs if none is due.
        """
        if not self._expiries.is_due(now := self._clock()):
            return []
        expired_ids: list[int] = []
        scanned = 0
        while len(expired_ids) < limit and scanned < _SCAN_MAX and self._expiries.is_due(now):
            scanned += 1
            lease_id = self._expiries.pop()
            if lease_id is None:
                continue
            lease = self._leases[lease_id]
            if lease.expiry <= now:
                expired_ids.append(lease_id)
                lease.expiry_due = now + self._retry_s
            else:
                lease.expiry_due = lease.expiry
            self._expiries.push(lease.expiry_due, lease_id)
        return expired_ids

    @property
    def has_due_expiries(self) -> bool:
        """Whether `expired` has entries to scan. These may belong to renewed leases."""
        return self._expiries.is_due(self._clock())

    @property
    def has_resets(self) -> bool:
        """Whether a renewal has outdated a checkpoint; see `renew`."""
        return bool(self._resets)

    def due_checkpoints(self, limit: int = CHECKPOINTS_PER_BATCH_MAX) -> list[LeaseCheckpoint]:
        """Return up to `limit` checkpoints to propose, resets after renewals first.

        A lease that is renewed within the interval is never checkpointed.
        """
        due: list[LeaseCheckpoint] = []
        while self._resets and len(due) < limit:
            due.append(LeaseCheckpoint(self._resets.popitem()[0], remaining_s=0))
        now = self._clock()
        scanned = 0
        while len(due) < limit and scanned < _SCAN_MAX and self._checkpoints.is_due(now):
            scanned += 1
            lease_id = self._checkpoints.pop()
            if lease_id is None:
                continue
            lease = self._leases[lease_id]
            unrenewed_s = lease.ttl - (lease.expiry - now)
            if unrenewed_s < self._checkpoint_interval_s:
                self._plan_checkpoint(lease, now - unrenewed_s)  # from its last renewal
            elif lease.expiry > now:
                due.append(LeaseCheckpoint(lease_id, ceil(lease.expiry - now)))
                self._plan_checkpoint(lease, now)
        return due

    # Queries.

    def _lease(self, lease_id: int) -> Lease:
        lease = self._leases.get(lease_id)
        if lease is None:
            raise LeaseNotFoundError
        return lease

    def exists(self, lease_id: int) -> bool:
        return lease_id in self._leases

    def time_to_live(self, lease_id: int) -> tuple[int, int]:
        """Return the granted and remaining TTL in seconds. The latter may be negative.

        Raises:
            NotLeaderError: forward the request to the leader.
            LeaseNotFoundError: the lease does not exist.
        """
        if not self.is_leader:
            raise NotLeaderError
        lease = self._lease(lease_id)
        return lease.ttl, int(lease.expiry - self._clock())

    def keys(self, lease_id: int) -> list[bytes]:
        """Return the attached keys, in order.

        Raises:
            LeaseNotFoundError: the lease does not exist.
        """
        lease = self._lease(lease_id)
        return list(lease.ordered or sorted(lease.keys or ()))

    def has_keys(self, lease_id: int) -> bool:
        lease = self._leases.get(lease_id)
        return lease is not None and lease.keys is not None

    def all_keys(
        self,
        lease_id: int,
        predicate: Callable[[bytes], bool],
        holds_between: Callable[[bytes, bytes], bool] = lambda _first, _last: False,
    ) -> bool:
        """Return whether all attached keys satisfy a pure `predicate`; True for an unknown lease.

        A key that satisfied the predicate is not tested again, so filling or renewing a large lease
        under RBAC takes amortized constant time. The key that failed last is tested first. The
        cache changes the cost, never the result.

        Args:
            lease_id: the lease.
            predicate: the test of one key.
            holds_between: true only if `predicate` holds for two keys and all between them.
        """
        lease = self._leases.get(lease_id)
        if lease is None or lease.keys is None:
            return True
        if len(lease.keys) <= _FEW_KEYS:
            return all(map(predicate, lease.keys))
        failed_key = lease.failed_key
        if failed_key is not None and failed_key in lease.keys and not predicate(failed_key):
            return False
        cache = lease.unchecked = lease.unchecked or {}
        # Bisect all keys for a new predicate, or if too many were attached to test them singly.
        if predicate not in cache or len(cache[predicate]) > MANY_KEYS:
            cache.pop(predicate, None)
            failed_key = lease.find_failing_key(predicate, holds_between)
            if failed_key is not None:
                lease.failed_key = failed_key
                return False
            if len(cache) >= _PREDICATES_MAX:
                del cache[next(iter(cache))]
            cache[predicate] = set()
        unchecked = cache[predicate]
        while unchecked:
            key = unchecked.pop()
            if not predicate(key):
                unchecked.add(key)
                lease.failed_key = key
                return False
        unchecked.clear()  # frees the table
        return True

    def leases(self) -> list[Lease]:
        """Return all leases, unordered."""
        return list(self._leases.values())

    def statistics(self) -> LessorStatistics:
        return LessorStatistics(
            leases=len(self._leases),
            keys=sum(len(lease.keys) for lease in self._leases.values() if lease.keys),
            heap_entries=len(self._expiries) + len(self._checkpoints),
            granted_total=self._granted_total,
            revoked_total=self._revoked_total,
            renewed_total=self._renewed_total,
        )

    # Called by the store.

    def attach(self, lease_id: int, key: bytes) -> None:
        """Attach a key. The caller has detached it from any other lease.

        Raises:
            LeaseNotFoundError: the lease does not exist.
        """
        lease = self._lease(lease_id)
        if lease.keys is None:
            lease.keys = {key}
        elif key not in lease.keys:
            lease.keys.add(key)
            if lease.ordered is not None:
                lease.ordered.add(key)
            elif len(lease.keys) > MANY_KEYS:
                lease.ordered = SortedList(lease.keys)
        if lease.unchecked:
            for unchecked in lease.unchecked.values():
                unchecked.add(key)

    def detach(self, lease_id: int, key: bytes) -> None:
        """Detach a key. Does nothing if the key or the lease is gone."""
        lease = self._leases.get(lease_id)
        if lease is not None and lease.keys is not None:
            lease.keys.discard(key)
            if lease.ordered is not None:
                lease.ordered.discard(key)
            if not lease.keys:
                lease.keys = lease.ordered = lease.unchecked = None
            elif lease.unchecked:
                for unchecked in lease.unchecked.values():
                    unchecked.discard(key)

    # Scheduling.

    def _is_expiry_current(self, due: float, lease_id: int) -> bool:
        lease = self._leases.get(lease_id)
        return lease is not None and lease.expiry_due == due

    def _is_checkpoint_current(self, due: float, lease_id: int) -> bool:
        lease = self._leases.get(lease_id)
        return lease is not None and lease.checkpoint_due == due

    def _plan_checkpoint(self, lease: Lease, since: float) -> None:
        """Schedule a checkpoint one interval after `since`, unless the lease expires first."""
        due = since + self._checkpoint_interval_s
        if due < lease.expiry:
            lease.checkpoint_due = due
            self._checkpoints.push(due, lease.id)
        else:
            lease.checkpoint_due = inf
