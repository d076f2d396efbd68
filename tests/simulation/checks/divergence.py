"""Reads everything in a member's state machine, for a comparison with the model."""

from collections.abc import Iterator
from random import Random
from typing import Any

from kvorum.auth.store import AuthStore
from kvorum.mvcc.compares import all_hold
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.lease_pb2 import Lease
from kvorum.server.apply.state import State
from kvorum.server.server import EtcdServer
from kvorum.storage.buckets import ALARM, KEY, LEASE, META, STORAGE_VERSION
from tests.simulation.model.model import Model, Summary
from tests.simulation.model.model_auth import READ, WRITE, Auth
from tests.simulation.model.model_keys import COMPARE_TARGETS, FROM_KEY, Keys, holds, read
from tests.support.rows import apply_range

COMPARES = 8
Comparisons = Iterator[tuple[str, Any, Any]]
"""A subject, what the member has, and what the model has."""


def compare(server: EtcdServer, model: Model, expected: Summary) -> Comparisons:
    state = server.state
    yield from _keys(state, model, expected)
    yield from _history(state, model, expected)
    yield from _leases(state, model, expected)
    yield from users(state.auth, expected.auth)
    yield from _cluster(state, expected)
    yield "voters", sorted(server.snapshotter.conf_state.voters), sorted(expected.voters)
    stored = [rpc.AlarmMember.FromString(key) for key, _ in _rows(state, ALARM)]
    yield "alarms", {*state.alarms.active()}, expected.alarms
    yield "stored alarms", {(one.memberID, one.alarm) for one in stored}, expected.alarms


def _rows(state: State, bucket: Any) -> list[tuple[bytes, bytes]]:
    return [row for rows in state.backend.scan(bucket) for row in rows]


def _keys(state: State, model: Model, expected: Summary) -> Comparisons:
    yield "revision", state.store.revision, expected.revision
    yield "compact revision", max(state.store.compact_revision, 0), expected.compacted
    oldest = model.oldest(expected)
    between = Random(state.applied.index).randint(oldest, expected.revision)
    for revision in {oldest, between, expected.revision}:
        request = rpc.RangeRequest(key=b"\0", range_end=FROM_KEY, revision=revision)
        found = rpc.RangeResponse.FromString(apply_range(state.store, request))
        yield f"keys of revision {revision}", found, read(model.keys[revision], request)


def compares(state: State, keys: Keys, rng: Random) -> Comparisons:
    """Evaluate compares of ranges, with the operand of one of the keys, which others may lack."""
    ordered = sorted(keys)
    for _ in range(COMPARES if keys else 0):
        at, target = rng.randrange(len(ordered)), rng.randrange(len(COMPARE_TARGETS))
        some, name = ordered[at : at + rng.randint(1, 4)], COMPARE_TARGETS[target]
        compare = rpc.Compare(
            key=some[0],
            range_end=rng.choice((some[-1] + b"\0", some[-1] + b"\0", FROM_KEY)),
            target=target,
            result=rng.choice(rpc.Compare.CompareResult.values()),
            **{name: getattr(keys[rng.choice(some)], name)},
        )
        found = all_hold(state.store, [compare], {})
        yield "result of a compare", (found, compare), (holds(compare, keys), compare)


def is_superseded(model: Model, event: Event, compacted: int) -> bool:
    """Return whether a compaction deletes the row of an event."""
    kv = event.kv
    if kv.mod_revision > compacted:
        return False
    if event.type == Event.PUT:
        return model.keys[compacted].get(kv.key) != kv
    return kv.mod_revision < compacted or kv.key in model.keys[compacted]


def _history(state: State, model: Model, expected: Summary) -> Comparisons:
    """Compare the rows with the events. A compaction deletes exactly those that no read needs."""
    store, compacted = state.store, expected.compacted
    found = {
        (int.from_bytes(row[:8], "big"), int.from_bytes(row[9:17], "big")): (row, value)
        for row, value in _rows(state, KEY)
    }
    revisions = {revision for revision, _ in found if revision <= expected.revision}
    revisions |= {kv.mod_revision for kv in model.keys[max(compacted, 1)].values()}
    missing, wrong = [], []
    for revision in sorted(revisions | {*range(model.oldest(expected), expected.revision + 1)}):
        for position, event in enumerate(model.events[revision]):
            is_delete = event.type == Event.DELETE
            is_kept = not is_superseded(model, event, compacted)
            row, value = found.pop((revision, position), (b"", b""))
            if not row:
                if is_kept and not (model.may_run_3_4 and is_delete and revision == compacted):
                    missing.append((revision, position))
                continue
            stored = KeyValue(key=event.kv.key) if is_delete else event.kv
            is_right = (len(row) > 17) == is_delete and KeyValue.FromString(value) == stored
            if not (is_right and (is_kept or store.compactions)):
                wrong.append((revision, position))
    yield "missing rows", missing, []
    yield "wrong or compacted rows", [*wrong, *found], []


def _leases(state: State, model: Model, expected: Summary) -> Comparisons:
    times, leases = expected.lease_times, state.lessor.leases()
    yield (
        "leases",
        {one.id: (one.ttl, {*(one.keys or ())}) for one in leases},
        {one: (times[one].ttl_s, {*model.keys_of(expected, one)}) for one in times},
    )
    attached = {key: kv.lease for key, kv in model.keys[expected.revision].items() if kv.lease}
    yield "leases of keys", dict(state.store.leases), attached
    stored = [Lease.FromString(value) for _, value in _rows(state, LEASE)]
    yield (
        "stored leases",
        {one.ID: (one.TTL, one.RemainingTTL) for one in stored},
        {one: (times[one].ttl_s, times[one].checkpoint_s) for one in times},
    )
    for one in leases:
        yield f"checkpoint of lease {one.id}", one.remaining_s, times[one.id].checkpoint_s


def ended_tokens(store: AuthStore, expected: Auth) -> Comparisons:
    ended = expected.logged_out.items()
    valid = [name for name, revision in ended if not store.is_logged_out(name, revision - 1)]
    yield "ended JWTs of", valid, []


def users(store: AuthStore, expected: Auth) -> Comparisons:
    yield "auth", (store.enabled, store.revision), (expected.enabled, expected.revision)
    yield (
        "roles",
        {
            name: tuple((p.key, p.range_end, p.permType) for p in store.role(name).keyPermission)
            for name in store.role_names()
        },
        expected.roles,
    )
    yield "users", store.user_names(), sorted(expected.users)
    yield (
        "cached users",
        {name for name, one in store._rights.items() if one} - {*expected.users},
        set(),
    )
    granted = [one for role in expected.roles.values() for one in role]
    bounds = sorted({bound for one in granted for bound in one[:2] if bound > FROM_KEY})
    spans = [(key, end) for at, key in enumerate(bounds) for end in (b"", *bounds[at + 1 : at + 3])]
    for name, user in expected.users.items():
        stored, rights = store.user(name), store.permissions_of(name)
        yield f"roles of {name!r}", [*stored.roles], sorted(user.roles)
        if not user.plain:  # or each member has made a hash of its own
            yield f"password of {name!r}", stored.password, user.hashed
        yield f"root role of {name!r}", rights and rights.is_root, expected.is_root(name)
        for access, ranges in (
            () if rights.is_root else ((READ, rights.reads), (WRITE, rights.writes))
        ):
            permitted = [span for span in spans if expected.permits(name, access, *span)]
            # The tree exists for inverted ranges, and must be right for the others too.
            for kind, covers in (("ranges", ranges.covers), ("tree", ranges._stock_tree().permits)):
                found = [span for span in spans if covers(*span)]
                yield f"permitted {kind} of {name!r}", found, permitted


def _cluster(state: State, expected: Summary) -> Comparisons:
    cluster = state.cluster
    members, version, target = cluster.members(), cluster.version, cluster.downgrade_target
    yield (
        "members",
        {m.id: (m.is_learner, (*m.peer_urls,), m.name, (*m.client_urls,)) for m in members},
        {
            one: (learner, *expected.attributes[one])
            for one, (_, learner) in expected.members.items()
        },
    )
    yield "removed members", cluster.removed_ids(), sorted(expected.removed)
    yield "cluster version", version and version.minor, expected.version
    yield "downgrade target", target and target.minor, expected.downgrade_target
    storage_version = b"3.%d.0" % expected.version if (expected.version or 0) >= 6 else None
    yield "storage version", state.backend.get(META, STORAGE_VERSION), storage_version
