"""Permission checks. `tests/interop/test_auth_matrix` compares the verdicts with stock's."""

from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.auth import ANONYMOUS, AuthInfo, Authorizer, AuthStore
from kvorum.auth.permissions import UserPermissions
from kvorum.errors import (
    AuthOldRevisionError,
    PermissionDeniedError,
    UserEmptyError,
    WireError,
)
from kvorum.lease.lease import Lease
from kvorum.proto import raft_auth_pb2 as requests
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.fast_path import parse_fast_txn
from kvorum.proto.rpc_pb2 import (
    AuthDisableRequest,
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
)
from kvorum.storage.backend import Backend
from tests.support.mvcc.stores import delete_op, put_op, range_op, txn_op
from tests.support.rounds import rounds
from tests.support.seeds import seeds
from tests.unit.proto.test_fast_path import kube_txn

LEASED = {1: [b"a1"], 2: [b"a1", b"z"]}
KEYS = [b"a", b"a\0", b"b", b"c", b"d"]
ENDS = [b"", b"\0", b"b", b"c", b"d", b"e"]
SOUND = [(key, end) for key in KEYS for end in ENDS if end in {b"", b"\0"} or end > key]


@pytest.fixture
def store(backend: Backend) -> AuthStore:
    """With `root`; and `ann`, who may read [a, m) and write [a, c)."""
    store = AuthStore(backend, has_newer_rules=True)
    for user in (b"root", b"ann"):
        store.user_add(requests.AuthUserAddRequest(name=user))
    store.user_grant_role(requests.AuthUserGrantRoleRequest(user=b"root", role=b"root"))
    for role, kind, key, end in (
        (b"reads", Permission.READ, b"a", b"c"),
        (b"reads on", Permission.READ, b"c", b"m"),
        (b"writes", Permission.WRITE, b"a", b"c"),
    ):
        store.role_add(requests.AuthRoleAddRequest(name=role))
        permission = Permission(permType=kind, key=key, range_end=end)
        store.role_grant_permission(
            requests.AuthRoleGrantPermissionRequest(name=role, perm=permission)
        )
        store.user_grant_role(requests.AuthUserGrantRoleRequest(user=b"ann", role=role))
    store.enable(None)
    return store


class Leases:
    def has_keys(self, lease_id):
        return lease_id in LEASED

    def all_keys(self, lease_id, predicate, holds_between):
        return all(map(predicate, LEASED[lease_id]))


def guard_of(store: AuthStore, **callbacks: Any) -> Authorizer:
    return Authorizer(store, Leases(), **callbacks)


def outcome(guard: Authorizer, who: AuthInfo, request: Any) -> type[WireError] | None:
    try:
        if isinstance(request, RangeRequest):
            guard.check_read(who, request.key, request.range_end)
        else:
            guard.check_entry(who, request)
    except WireError as error:
        return type(error)
    return None


PERMITTED: tuple[Any, ...] = (
    RangeRequest(key=b"a"),
    RangeRequest(key=b"a", range_end=b"m"),  # by two roles together
    PutRequest(key=b"b", prev_kv=True, lease=1),
    DeleteRangeRequest(key=b"a", range_end=b"c", prev_kv=True),
    LeaseRevokeRequest(ID=1),
    LeaseRevokeRequest(ID=9),
    LeaseGrantRequest(TTL=1),
    TxnRequest(),
    parse_fast_txn(kube_txn(b"a", lease=1).SerializeToString()),
    TxnRequest(compare=[Compare(key=b"l")], success=[put_op(b"a"), range_op(b"l")]),
)
DENIED: tuple[Any, ...] = (
    RangeRequest(key=b"m"),
    RangeRequest(key=b"a", range_end=b"n"),
    RangeRequest(key=b"a", range_end=b"\0"),
    RangeRequest(key=b"\0", range_end=b"\0"),
    PutRequest(key=b"c"),
    PutRequest(key=b"a", lease=2),
    DeleteRangeRequest(key=b"a", range_end=b"d"),
    LeaseRevokeRequest(ID=2),
    TxnRequest(compare=[Compare(key=b"z")]),
    TxnRequest(success=[range_op(b"z")]),
    TxnRequest(failure=[put_op(b"z")]),
    TxnRequest(success=[delete_op(b"z")]),
    parse_fast_txn(kube_txn(b"c").SerializeToString()),
    AuthDisableRequest(),
    requests.AuthUserAddRequest(name=b"new"),
)
HOLES: tuple[Any, ...] = (
    TxnRequest(success=[put_op(b"a", lease=2)]),
    parse_fast_txn(kube_txn(b"a", lease=2).SerializeToString()),
    TxnRequest(success=[txn_op(put_op(b"z"))]),
    TxnRequest(failure=[txn_op(compare=[Compare(key=b"z")])]),
)


def test_user_has_the_union_of_its_roles_permissions(store: AuthStore) -> None:
    guard, ann = guard_of(store), AuthInfo(b"ann", store.revision)
    assert [one for one in PERMITTED if outcome(guard, ann, one) is not None] == []
    assert [one for one in DENIED if outcome(guard, ann, one) is not PermissionDeniedError] == []


def test_entry_that_unpatched_stock_applies_is_denied_and_reported(store: AuthStore) -> None:
    """CVE-2026-33343, CVE-2026-44283."""
    ann, reported = AuthInfo(b"ann", store.revision), []
    guard = guard_of(store, on_strict_denial=lambda who, _: reported.append(who))
    for request in (*PERMITTED, *DENIED):
        outcome(guard, ann, request)
    assert not reported
    assert {outcome(guard, ann, request) for request in HOLES} == {PermissionDeniedError}
    assert reported == [ann] * len(HOLES)
    assert {outcome(guard, ANONYMOUS, request) for request in HOLES} == {UserEmptyError}


def test_lease_in_a_transaction_is_checked_only_at_the_gate_of_3_2(store: AuthStore) -> None:
    guard, ann = guard_of(store, checks_leases=lambda: False), AuthInfo(b"ann", store.revision)
    for request in HOLES[:2]:
        assert outcome(guard, ann, request) is None
        with pytest.raises(PermissionDeniedError):
            guard.check_txn(ann, request)


def test_lease_revoke_by_root_passes_with_a_stale_auth_revision(store: AuthStore) -> None:
    guard, revoke, stale = guard_of(store), LeaseRevokeRequest(ID=1), store.revision - 1
    assert outcome(guard, AuthInfo(b"root", stale), revoke) is None
    assert outcome(guard, AuthInfo(b"ann", stale), revoke) is AuthOldRevisionError


@pytest.mark.parametrize("kind", [3, -1, 2**31 - 1])
def test_permission_of_unknown_type_grants_nothing(kind: int) -> None:
    rights = UserPermissions([Permission(permType=kind, key=b"a")], is_root=False)
    assert not rights.reads.covers(b"a")
    assert not rights.writes.covers(b"a")


def test_root_is_allowed_everything_and_so_is_anyone_without_auth(store: AuthStore) -> None:
    guard, root = guard_of(store), AuthInfo(b"root", store.revision)
    everything = (*PERMITTED, *DENIED, *HOLES)
    assert {outcome(guard, root, request) for request in everything} == {None}
    store.disable(None)
    assert {outcome(guard, ANONYMOUS, request) for request in everything} == {None}


def test_unknown_user_is_rejected(store: AuthStore) -> None:
    guard, request = guard_of(store), PutRequest(key=b"a")
    assert outcome(guard, ANONYMOUS, request) is UserEmptyError
    assert outcome(guard, ANONYMOUS, AuthDisableRequest()) is UserEmptyError
    assert outcome(guard, AuthInfo(b"gone", store.revision), request) is PermissionDeniedError
    ann = AuthInfo(b"ann", store.revision)
    store.role_add(requests.AuthRoleAddRequest(name=b"another"))
    assert outcome(guard, ann, request) is AuthOldRevisionError


def test_revoked_permission_applies_to_the_next_request(store: AuthStore) -> None:
    guard = guard_of(store)
    guard.check_read(AuthInfo(b"ann", store.revision), b"d")
    store.role_delete(requests.AuthRoleDeleteRequest(role=b"reads on"))
    with pytest.raises(PermissionDeniedError):
        guard.check_read(AuthInfo(b"ann", store.revision), b"d")


@given(
    granted=st.lists(st.sampled_from(SOUND), max_size=4),
    key=st.sampled_from(KEYS),
    range_end=st.sampled_from(ENDS),
)
def test_range_is_permitted_if_all_its_keys_are(
    granted: list[tuple[bytes, bytes]], key: bytes, range_end: bytes
) -> None:
    def covers(key: bytes, end: bytes, probe: bytes) -> bool:
        return probe == key if not end else key <= probe and (end == b"\0" or probe < end)

    probes = [bytes((byte, *rest)) for byte in b"abcdefg" for rest in ((), (0,), (0, 0), (1,))]
    rights = UserPermissions(
        [Permission(key=one, range_end=end) for one, end in granted], is_root=False
    )
    asked = [probe for probe in probes if covers(key, range_end, probe)]
    wanted = all(any(covers(*one, probe) for one in granted) for probe in asked)
    if asked:
        assert rights.reads.covers(key, range_end) == wanted


@pytest.mark.parametrize(
    ("granted", "asked", "is_permitted"),
    [
        ((b"a", b"c"), (b"b", b"b"), True),
        ((b"a", b"c"), (b"b", b"a"), True),
        ((b"a", b"c"), (b"c", b"c"), False),
        ((b"b", b""), (b"b", b"b"), True),
        ((b"", b"\0"), (b"a", b""), False),
        ((b"", b"c"), (b"a", b"b"), False),
        ((b"c", b"a"), (b"c", b""), False),
    ],
)
def test_degenerate_range_is_permitted_as_in_stock(
    granted: tuple[bytes, bytes], asked: tuple[bytes, bytes], is_permitted: bool
) -> None:
    key, end = granted
    rights = UserPermissions([Permission(key=key, range_end=end)], is_root=False)
    assert rights.reads.covers(*asked) == is_permitted


@rounds(30, 100)
def test_lease_keys_under_inverted_permissions_are_decided_by_bisection(count: int) -> None:
    keys, outcomes = [b"%04d" % number for number in range(5000)], set()
    for seed in seeds(count):
        random = Random(seed)
        given = [(b"9", b"8"), *(random.sample(keys[::50], 2) for _ in range(random.randrange(8)))]
        random.shuffle(given)
        permissions = [Permission(key=key, range_end=end) for key, end in given]
        reads = UserPermissions(permissions, is_root=False).reads
        lease, covers = Lease(1, 60), Mock(wraps=reads.covers)
        lease.keys = {*filter(reads.covers, keys), *random.sample(keys, random.randrange(2))}
        if lease.keys:
            passes = lease.find_failing_key(covers, reads.covers_between) is None
            assert passes == all(map(reads.covers, lease.keys))
            assert covers.call_count <= 64 * 2 * len(given)
            outcomes.add(passes)
    assert outcomes == {False, True}
