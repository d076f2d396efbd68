from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvorum.errors import (
    CorruptionError,
    LeaseNotFoundError,
    LeaseTtlTooLargeError,
    NotLeaderError,
)
from kvorum.lease import Lessor
from kvorum.mvcc.store import Store
from kvorum.proto.lease_pb2 import Lease as StoredLease
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import LEASE, lease_key

from .lessors import MIN_TTL_S, Clock, Harness, harness

HOUR_S = 3_600


@pytest.fixture
def b() -> Iterator[Harness]:
    with harness(checkpoint_interval_s=300) as b:
        yield b


# --- granting


@pytest.mark.parametrize("asked", [0, -5, 1, 2, -(2**63)])
def test_grant_raises_ttl_to_minimum(b: Harness, asked: int) -> None:
    """Checked on 3.5.1 with each of these."""
    assert b.lessor.grant(1, asked).ttl == MIN_TTL_S
    assert b.lessor.time_to_live(1) == (2, 2)


@pytest.mark.parametrize("asked", [3, 9_000_000_000])
def test_grant_keeps_requested_ttl(b: Harness, asked: int) -> None:
    assert b.lessor.grant(1, asked).ttl == asked


@pytest.mark.parametrize("asked", [9_000_000_001, 2**63 - 1])
def test_grant_rejects_oversized_ttl_before_duplicate_id(b: Harness, asked: int) -> None:
    """The order of the checks is that of 3.5.1."""
    b.lessor.grant(1, 10)
    with pytest.raises(LeaseTtlTooLargeError):
        b.lessor.grant(1, asked)
    with pytest.raises(LeaseTtlTooLargeError):
        b.lessor.grant(2, asked)
    assert b.ids() == [1]


def test_id_0_is_no_lease(b: Harness) -> None:
    with pytest.raises(LeaseNotFoundError):
        b.lessor.grant(0, 10)


# --- the life of a lease


def test_remaining_ttl_is_whole_seconds(b: Harness) -> None:
    """Checked on 3.5.1: it counts down from one below the TTL, and stays until revoked."""
    b.lessor.grant(1, 2)
    seen = []
    for _ in range(5):
        b.clock.advance(0.7)
        seen.append(b.remaining(1))
    assert seen == [1, 0, 0, 0, -1]


def test_renew_restarts_ttl_until_the_lease_expires(b: Harness) -> None:
    b.lessor.grant(1, 10)
    b.clock.advance(9)
    assert b.lessor.renew(1) == 10
    b.clock.advance(9.5)
    assert b.lessor.expired(10) == []
    assert b.remaining(1) == 0
    b.clock.advance(0.5)
    with pytest.raises(LeaseNotFoundError):
        b.lessor.renew(1)
    assert b.lessor.expired(10) == [1]


@pytest.mark.parametrize("lease_id", [0, 2, -1])
def test_unknown_lease_is_not_found(b: Harness, lease_id: int) -> None:
    b.lessor.grant(1, 10)
    for call in (
        b.lessor.renew,
        b.lessor.revoke,
        b.lessor.time_to_live,
        b.lessor.keys,
        lambda i: b.lessor.checkpoint(i, 5),
    ):
        with pytest.raises(LeaseNotFoundError):
            call(lease_id)
    assert not b.lessor.exists(lease_id)


def test_expired_returns_leases_once_in_expiry_order() -> None:
    with harness(retry_s=3) as b:
        for lease_id, ttl in ((1, 30), (2, 10), (3, 20), (4, 99)):
            b.lessor.grant(lease_id, ttl)
        b.clock.advance(30)
        assert b.lessor.expired(2) == [2, 3]
        assert b.lessor.expired(2) == [1]
        assert b.lessor.expired(2) == []
        b.lessor.revoke(2)
        b.clock.advance(3)
        assert b.lessor.expired(9) == [1, 3]


def test_expiry_scan_of_renewed_leases_is_bounded(b: Harness) -> None:
    for lease_id in range(1, 6_001):
        b.lessor.grant(lease_id, 10)
    b.lessor.grant(9_999, 11)
    b.clock.advance(9)
    for lease_id in range(1, 6_001):
        b.lessor.renew(lease_id)
    b.clock.advance(2)
    assert b.lessor.expired(10) == []  # looked at a bounded number, all of them early
    assert b.lessor.expired(10) == [9_999]


# --- bounded memory


def test_renewals_do_not_grow_the_queue(b: Harness) -> None:
    b.lessor.grant(1, HOUR_S)
    before = b.lessor.statistics().heap_entries
    for _ in range(1_000):
        b.clock.advance(1)
        b.lessor.renew(1)
    assert b.lessor.statistics().heap_entries == before


def test_revoked_leases_leave_the_queue(b: Harness) -> None:
    for _ in range(10_000):
        b.lessor.grant(1, 9_000_000_000)
        b.lessor.revoke(1)
    assert b.lessor.statistics().heap_entries < 3_000
    assert b.lessor.statistics().granted_total == 10_000
    assert b.lessor.statistics().revoked_total == 10_000


# --- leaders


def test_follower_has_no_expiries() -> None:
    with harness(leader=False) as b:
        b.lessor.grant(1, 10)
        b.clock.advance(HOUR_S)
        assert b.lessor.expired(10) == []
        assert b.lessor.due_checkpoints() == []
        assert b.ids() == [1]
        for call in (b.lessor.renew, b.lessor.time_to_live):
            with pytest.raises(NotLeaderError):
                call(1)


def test_renewal_after_an_extension_counts_from_now() -> None:
    with harness(leader=False) as b:
        b.lessor.grant(1, 10)
        b.lessor.promote(100)
        assert b.remaining(1) == 110
        b.lessor.renew(1)
        b.clock.advance(10)
        assert b.lessor.expired(10) == [1]
        assert b.lessor.expired(10) == []


def test_promote_spreads_simultaneous_expiries() -> None:
    with harness(leader=False) as b:
        for lease_id in range(1, 3_001):
            b.lessor.grant(lease_id, 10)
        b.lessor.promote(1)
        b.clock.advance(11)
        counts = []
        while sum(counts) < 3_000:
            due = b.lessor.expired(3_000)
            for lease_id in due:
                b.lessor.revoke(lease_id)
            counts.append(len(due))
            b.clock.advance(0.5)
        assert max(counts) <= 376  # 750 a second, and both ends of half a second
        assert len(counts) == 9


def test_promote_does_not_spread_few_leases() -> None:
    with harness(leader=False) as b:
        for lease_id in range(1, 1_000):
            b.lessor.grant(lease_id, 10)
        b.lessor.promote(0)
        b.clock.advance(10)
        assert len(b.lessor.expired(1_000)) == 999


# --- checkpoints


@contextmanager
def inherited(remaining_s: int, extension_s: int = 0) -> Iterator[Harness]:
    """A new leader with lease 1 of 1,000 s, which the old leader has checkpointed."""
    with harness(leader=False, checkpoint_interval_s=300) as b:
        b.lessor.grant(1, 1_000)
        b.lessor.checkpoint(1, remaining_s)
        b.lessor.promote(extension_s)
        yield b


def test_idle_lease_is_checkpointed_every_interval(b: Harness) -> None:
    b.lessor.grant(1, 1_000)
    b.lessor.grant(2, 300)  # over before it would be worth it
    b.clock.advance(299.5)
    assert b.apply_checkpoints() == []
    b.clock.advance(0.9)
    assert b.apply_checkpoints() == [(1, 700)]
    assert b.apply_checkpoints() == []
    b.clock.advance(300)
    assert b.apply_checkpoints() == [(1, 400)]


def test_lost_checkpoint_is_repeated(b: Harness) -> None:
    b.lessor.grant(1, 1_000)
    b.clock.advance(300)
    assert len(b.lessor.due_checkpoints()) == 1  # and not applied
    assert b.lessor.due_checkpoints() == []
    b.clock.advance(300)
    assert b.apply_checkpoints() == [(1, 400)]


def test_renewed_lease_is_not_checkpointed(b: Harness) -> None:
    b.lessor.grant(1, 1_000)
    for _ in range(20):
        b.clock.advance(200)
        b.lessor.renew(1)
        assert b.apply_checkpoints() == []
    b.clock.advance(300)
    assert b.apply_checkpoints() == [(1, 700)]


def test_nearly_expired_lease_is_checkpointed_again_after_renewal() -> None:
    with inherited(remaining_s=100) as b:
        b.lessor.renew(1)
        assert b.apply_checkpoints() == [(1, 0)]
        b.clock.advance(300)
        assert b.apply_checkpoints() == [(1, 700)]


def test_renewal_after_lost_checkpoint_restarts_interval(b: Harness) -> None:
    b.lessor.grant(1, 500)
    b.clock.advance(300)
    assert len(b.lessor.due_checkpoints()) == 1  # and not applied
    b.clock.advance(100)
    b.lessor.renew(1)
    b.clock.advance(300)
    assert b.apply_checkpoints() == [(1, 200)]


def test_expired_lease_is_not_checkpointed(b: Harness) -> None:
    b.lessor.grant(1, 301)
    b.clock.advance(301)
    assert b.lessor.due_checkpoints() == []


def test_renewal_resets_checkpoint_in_flight(b: Harness) -> None:
    b.lessor.grant(1, 1_000)
    b.clock.advance(300)
    (checkpoint,) = b.lessor.due_checkpoints()
    b.clock.advance(1)
    b.lessor.renew(1)
    b.lessor.checkpoint(*checkpoint)
    assert b.apply_checkpoints() == [(1, 0)]
    assert b.apply_checkpoints() == []


def test_pending_checkpoint_reset_ends_with_lease_or_leadership() -> None:
    with harness(leader=False) as b:
        for lease_id in (1, 2):
            b.lessor.grant(lease_id, 1_000)
            b.lessor.checkpoint(lease_id, 700)
        b.lessor.promote(0)
        b.lessor.renew(1)
        b.lessor.revoke(1)
        assert not b.lessor.has_resets
        b.lessor.renew(2)
        b.lessor.demote()
        assert not b.lessor.has_resets
        b.lessor.promote(0)
        b.lessor.renew(2)
        b.lessor.promote(0)
        assert not b.lessor.has_resets


def test_repeated_promotion_does_not_grow_queues(b: Harness) -> None:
    b.lessor.grant(1, 1_000)
    before = b.lessor.statistics().heap_entries
    for _ in range(10):
        b.lessor.promote(1)
    assert b.lessor.statistics().heap_entries == before
    b.lessor.demote()
    assert b.lessor.statistics().heap_entries == 0


def test_negative_checkpoint_is_ignored() -> None:
    with inherited(remaining_s=-5) as b:
        assert b.remaining(1) == 1_000


def test_checkpoint_bounds_ttl_after_promotion() -> None:
    with inherited(remaining_s=700, extension_s=1) as b:
        assert b.lessor.time_to_live(1) == (1_000, 701)
        b.clock.advance(701)
        assert b.lessor.expired(10) == [1]


def test_renewal_resets_checkpoint_through_raft() -> None:
    with inherited(remaining_s=700) as b:
        assert b.lessor.renew(1) == 1_000
        assert b.lessor.has_resets
        assert b.apply_checkpoints() == [(1, 0)]
        assert not b.lessor.has_resets
        b.lessor.renew(1)
        assert not b.lessor.has_resets
        b.lessor.demote()
        b.lessor.promote(0)
        assert b.remaining(1) == 1_000


def test_renewal_repeats_checkpoint_reset_until_applied() -> None:
    with inherited(remaining_s=700) as b:
        b.lessor.renew(1)
        assert len(b.lessor.due_checkpoints()) == 1  # proposed, and lost
        b.lessor.renew(1)
        assert b.apply_checkpoints() == [(1, 0)]


def test_checkpoints_are_batched(b: Harness) -> None:
    for lease_id in range(1, 6):
        b.lessor.grant(lease_id, 1_000)
    b.clock.advance(300)
    assert [len(b.lessor.due_checkpoints(2)) for _ in range(4)] == [2, 2, 1, 0]


def test_checkpoints_can_be_disabled() -> None:
    with harness(checkpoint_interval_s=None) as b:
        b.lessor.grant(1, 9_000_000_000)
        b.clock.advance(10 * HOUR_S)
        b.lessor.renew(1)
        assert b.lessor.due_checkpoints() == []
        assert b.lessor.statistics().heap_entries == 1


def test_persisted_checkpoint_survives_restart() -> None:
    with harness() as b:
        b.lessor.grant(1, 1_000)
        b.lessor.checkpoint(1, 700)
        b.restart()
        b.lessor.promote(0)
        assert b.remaining(1) == 700


# --- restarts


def test_leases_survive_restart(b: Harness) -> None:
    for lease_id, ttl in ((1, 10), (-7, 20), (2**63 - 1, 30), (5, 40)):
        b.lessor.grant(lease_id, ttl)
    b.lessor.revoke(5)
    b.backend.commit()
    b.restart()
    assert not b.lessor.is_leader
    b.lessor.promote(0)
    assert b.ids() == [1, -7, 2**63 - 1]
    assert b.lessor.time_to_live(-7) == (20, 20)


def test_lease_rows_match_etcd(b: Harness) -> None:
    b.lessor.grant(-2, 10)
    rows = b.backend.range(LEASE, b"", None)
    assert rows == [(b"\xff" * 7 + b"\xfe", StoredLease(ID=-2, TTL=10).SerializeToString())]


def test_damaged_row_stops_the_start(b: Harness) -> None:
    b.backend.put(LEASE, lease_key(1), b"\xff")
    with pytest.raises(CorruptionError, match="0000000000000001"):
        b.restart()


def test_replaced_database_replaces_the_leases(b: Harness, tmp_path: Path) -> None:
    with Backend.open(tmp_path / "db", fsync=False) as other:
        b.lessor.grant(1, 10)
        b.lessor.attach(1, b"k")
        Lessor(other, Clock(), MIN_TTL_S).grant(2, 20)
        b.lessor.reload(other)
        assert b.ids() == [2]
        assert b.lessor.keys(2) == []
        b.clock.advance(60)
        assert b.lessor.expired(10) == []


# --- keys


def with_store(b: Harness) -> Store:
    store = Store(b.backend, b.lessor)

    def delete_keys(keys: object) -> None:
        writer = store.begin()
        for key in keys:
            writer.delete_range(key, None)
        writer.end()

    b.lessor.delete_keys = delete_keys
    return store


def put(store: Store, key: bytes, lease_id: int = 0) -> None:
    writer = store.begin()
    writer.put(key, b"v", lease_id)
    writer.end()


def test_revoke_deletes_keys_in_order_in_one_revision(b: Harness) -> None:
    store = with_store(b)
    reported = []
    store.on_events = lambda revision, events: reported.append((revision, [e.key for e in events]))
    b.lessor.grant(1, 10)
    for key in (b"z", b"a", b"m"):
        put(store, key, 1)
    put(store, b"other")
    b.lessor.revoke(1)
    assert reported[-1] == (6, [b"a", b"m", b"z"])
    assert store.kv_at(b"a", 6) is None
    assert store.kv_at(b"other", 6) is not None
    assert not b.lessor.exists(1)
    assert b.backend.range(LEASE, b"", None) == []


def test_revoked_lease_without_keys_makes_no_revision(b: Harness) -> None:
    store = with_store(b)
    b.lessor.grant(1, 10)
    b.lessor.revoke(1)
    assert store.revision == 1


def test_key_belongs_to_the_lease_of_its_last_put(b: Harness) -> None:
    store = with_store(b)
    b.lessor.grant(1, 10)
    b.lessor.grant(2, 10)
    put(store, b"moved", 1)
    put(store, b"freed", 1)
    put(store, b"deleted", 1)
    put(store, b"kept", 1)
    put(store, b"moved", 2)
    put(store, b"freed")
    writer = store.begin()
    writer.delete_range(b"deleted", None)
    writer.end()
    assert (b.lessor.keys(1), b.lessor.keys(2)) == ([b"kept"], [b"moved"])
    assert b.lessor.statistics().keys == 2


def test_keys_are_attached_again_after_a_restart(b: Harness) -> None:
    store = with_store(b)
    b.lessor.grant(1, 10)
    put(store, b"k", 1)
    b.restart()
    with_store(b)
    assert b.lessor.keys(1) == [b"k"]


def test_keys_attach_only_to_existing_leases(b: Harness) -> None:
    with pytest.raises(LeaseNotFoundError):
        b.lessor.attach(9, b"k")
    b.lessor.detach(9, b"k")
    assert b.lessor.statistics().keys == 0


def test_detaching_last_key_frees_memory(b: Harness) -> None:
    lease = b.lessor.grant(1, 10)
    b.lessor.attach(1, b"k")
    b.lessor.detach(1, b"other")
    assert b.lessor.keys(1) == [b"k"]
    b.lessor.detach(1, b"k")
    b.lessor.detach(1, b"k")
    assert lease.keys is None


def test_checkpoint_reset_applied_after_promotion_restores_the_full_ttl() -> None:
    """The old leader acknowledged a renewal, and failed before the others applied its reset."""
    with inherited(remaining_s=10, extension_s=1) as b:
        b.lessor.checkpoint(1, 0)
        assert b.remaining(1) == 1001
        b.clock.advance(1000)
        assert b.lessor.expired(10) == []
        b.clock.advance(1)
        assert b.lessor.expired(10) == [1]


def test_demoted_lessor_schedules_no_checkpoint_and_no_expiry(b: Harness) -> None:
    b.lessor.grant(1, 1000)
    b.lessor.demote()
    b.lessor.grant(2, 1000)
    b.lessor.checkpoint(1, 900)
    b.clock.advance(400)
    assert b.lessor.due_checkpoints() == []
    assert b.lessor.statistics().heap_entries == 0
