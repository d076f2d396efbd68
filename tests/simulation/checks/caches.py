"""Compares what a member derives from its state with that state.

A stale cache harms a client only in a rare later request. It can be seen as soon as it is stale.
"""

from random import Random

from kvorum.server.apply.state import State
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import BUCKETS, CONSISTENT_INDEX, META
from tests.simulation.checks import divergence, hashes
from tests.simulation.model.model_auth import WRITE
lazy from tests.simulation.checks.divergence import Comparisons
lazy from tests.simulation.model.oracle import Oracle

WINDOW_ROWS = 6
"""The changed rows of a bucket that are read back at a time."""


def compare(state: State, oracle: Oracle) -> Comparisons:
    stored = state.backend.get(META, CONSISTENT_INDEX) or b""
    yield "consistent index", int.from_bytes(stored, "big"), state.applied.index
    yield from _tokens(state, oracle)
    yield from leases(state, oracle)
    for made in state.store.compaction_hashes.newest_first():
        if (wanted := hashes.of(oracle, made.revision, made.compact_revision)) is not None:
            yield f"hash of the compaction at {made.revision}", made.value, wanted


def _tokens(state: State, oracle: Oracle) -> Comparisons:
    auth = oracle.states[state.applied.index].auth
    logins = [oracle.logins[letters] for letters in state.tokens._users]
    ended = [
        one for one in logins if auth.has_ended(one.user, oracle.states[one.index].auth.revision)
    ]
    yield "ended simple tokens", ended, []
    yield from divergence.ended_tokens(state.auth, auth)


def leases(state: State, oracle: Oracle) -> Comparisons:
    yield from _keys_of_leases(state)
    yield from _access_to_leases(state, oracle)


def _keys_of_leases(state: State) -> Comparisons:
    for lease in state.lessor.leases():
        keys = lease.keys or set()
        if lease.ordered is not None:
            yield f"ordered keys of {lease}", [*lease.ordered], sorted(keys)
        for permits, unchecked in (lease.unchecked or {}).items():
            wrong = [key for key in keys - unchecked if not permits(key)]
            yield f"wrongly permitted keys of {lease}", wrong, []
            yield f"detached keys to check of {lease}", unchecked - keys, set()


def _access_to_leases(state: State, oracle: Oracle) -> Comparisons:
    """Ask what a renewal asks. That also fills the caches, which the next comparison checks."""
    auth = oracle.states[state.applied.index].auth
    for lease in () if auth.users else state.lessor.leases():
        # Few runs have users. Imagine one who may write the keys that the lease had at first.
        keys = frozenset(lease.keys or ())
        permits = next(iter(lease.unchecked or ()), keys.__contains__)
        is_permitted = state.lessor.all_keys(lease.id, permits)
        yield f"access of an imagined user to {lease}", is_permitted, all(map(permits, keys))
    for name in (one for one in auth.users if not auth.is_root(one)):
        ranges = state.auth.permissions_of(name).writes
        for lease in state.lessor.leases():
            yield (
                f"access of {name!r} to {lease}",
                state.lessor.all_keys(lease.id, ranges.covers, ranges.covers_between),
                all(auth.permits(name, WRITE, key) for key in lease.keys or ()),
            )


def read_batches(backend: Backend, rng: Random) -> Comparisons:
    """Read some changed rows in every way: the open batch hides the sealed one, that the file."""
    for bucket in BUCKETS:
        changes = backend._sealed.rows[bucket.index] | backend._pending.rows[bucket.index]
        if not changes:
            continue
        pending = backend._pending
        yield "sorted keys", pending.sorted_keys(bucket.index), sorted(pending.rows[bucket.index])
        keys = sorted(changes)[rng.randrange(len(changes)) :][:WINDOW_ROWS]
        start, end = keys[0], keys[-1] + b"\0"
        stored, is_all = backend._engine.chunk(bucket, start, end, 10 * WINDOW_ROWS)
        rows = dict(stored) | {key: changes[key] for key in keys}
        values = [rows[key] for key in keys]
        yield f"rows of {keys}", [backend.get(bucket, key) for key in keys], values
        if is_all:
            chunks = backend.scan(bucket, start, end, chunk_rows=rng.randint(1, WINDOW_ROWS))
            wanted = sorted(row for row in rows.items() if row[1] is not None)
            yield f"rows from {start!r}", [row for chunk in chunks for row in chunk], wanted
