"""What has been published about users and roles of etcd 3.4 to 3.7, tried on us.

A test has the number of its advisory. They run on a member that presents itself as 3.5, whose stock
release 3.5.1 has all these holes: with `KVORUM_TEST_SERVER` naming it, most of them fail. The list
with all advisories, and where each is tested, is in docs/internals/threat-model.md.
"""

from collections.abc import Iterator

import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.support.interop.auth_matrix import (
    DENIED,
    LEASES,
    NOT_LOGGED_IN,
    Step,
    Target,
    put_op,
    step,
)
from tests.support.servers import Server, start_server, under_test_is_stock


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    version = [] if under_test_is_stock() else ["--emulated-version=3.5"]
    with start_server(extra_flags=["--bcrypt-cost=4", *version]) as server:
        yield server


@pytest.fixture(scope="module")
def target(server: Server) -> Iterator[Target]:
    target = Target(server.target)
    target.prepare()
    yield target
    target.close()


def txn(*operations: rpc.RequestOp) -> Step:
    return step("KV/Txn", rpc.TxnRequest(success=operations))


def test_CVE_2026_73499_watch_from_key_needs_permission_for_whole_range(
    target: Target,
) -> None:
    """GHSA-xg4h-6gfc-h4m8: `--from-key` with a permission for one key showed all behind it."""
    create = rpc.WatchCreateRequest(key=b"a1", range_end=b"\0")
    watch = step(
        "Watch/Watch",
        rpc.WatchRequest(create_request=create),
        lambda response: response.cancel_reason,
        streams=True,
    )
    assert "permission denied" in str(target.answer(watch, target.token("reader")))


def test_CVE_2026_44283_txn_put_checks_prev_kv_and_lease_permissions(
    target: Target,
) -> None:
    """GHSA-x35m-3gp4-4fh5: `prev_kv` and the keys of the lease were not looked at."""
    writer = target.token("writer")
    assert target.answer(txn(put_op(b"a1", prev_kv=True)), writer) == DENIED
    assert target.answer(txn(put_op(b"a1", lease=LEASES["of b"])), writer) == DENIED
    assert target.answer(txn(put_op(b"a1", lease=LEASES["of a"])), writer) == "ok"


def test_CVE_2026_33413_unauthenticated_calls_are_rejected(
    target: Target,
) -> None:
    """GHSA-q8m4-xhhv-38mg: members, alarms, leases and compactions were open to all."""
    alarm = rpc.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE")
    lease_id = LEASES["of a"]
    for one in (
        step("Cluster/MemberList", rpc.MemberListRequest()),
        step("Maintenance/Alarm", alarm),
        step("Maintenance/Status", rpc.StatusRequest()),
        step("Maintenance/MoveLeader", rpc.MoveLeaderRequest(targetID=1)),
        step("KV/Compact", rpc.CompactionRequest(revision=2)),
        step("Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=60)),
        step("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease_id)),
        step("Lease/LeaseLeases", rpc.LeaseLeasesRequest()),
        step("Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=lease_id), streams=True),
    ):
        assert target.answer(one) == NOT_LOGGED_IN, one.name


def test_CVE_2026_33343_nested_txn_is_authorized(target: Target) -> None:
    """GHSA-rfx7-8w68-q57q: what was nested was not, so everybody could do everything."""
    for depth in range(1, 5):
        inner = put_op(b"b1")
        for _ in range(depth):
            inner = rpc.RequestOp(request_txn=rpc.TxnRequest(failure=[inner], success=[inner]))
        assert target.answer(txn(inner), target.token("both")) == DENIED
    assert (
        target.answer(
            txn(rpc.RequestOp(request_txn=rpc.TxnRequest(success=[put_op(b"a1")]))),
            target.token("both"),
        )
        == "ok"
    )


def test_CVE_2023_32082_lease_keys_need_read_permission(target: Target) -> None:
    """GHSA-3p4g-rcw5-8298: `lease timetolive --keys` told the names of all."""

    def told(lease: str, user: str) -> object:
        request = rpc.LeaseTimeToLiveRequest(ID=LEASES[lease], keys=True)
        keys = step("Lease/LeaseTimeToLive", request, lambda response: list(response.keys))
        return target.answer(keys, target.token(user))

    assert b"a2" in told("of a", "reader")  # type: ignore[operator]
    assert told("of b", "reader") == DENIED
    assert told("of a", "nobody") == DENIED


def test_GHSA_528j_9r78_wffx_wal_contains_no_password(server: Server, target: Target) -> None:
    """It held them at each login."""
    root = target.token("root")
    target.auth("UserAdd", root, name="logged", password="never-on-the-disk")
    target.token("logged", "never-on-the-disk")
    target.auth("UserChangePassword", root, name="logged", password="nor-this-one")
    target.token("logged", "nor-this-one")
    files = [path for path in server.data_dir.rglob("*") if path.is_file()]
    assert any(b"logged" in path.read_bytes() for path in files)
    for secret in (b"never-on-the-disk", b"nor-this-one"):
        assert [path for path in files if secret in path.read_bytes()] == []


def test_GHSA_vjg6_93fv_qv64_login_of_passwordless_user_fails_and_is_logged(
    server: Server, target: Target
) -> None:
    """Users who are known by their certificates alone."""
    login = step("Auth/Authenticate", rpc.AuthenticateRequest(name="secretless", password="x"))
    reason = "password was given for no password user"
    assert reason in str(target.answer(login))
    logged = f'"user":"secretless","error":"auth: authentication failed, {reason}'
    server.wait_log(logged)


def test_CVE_2020_15115_short_password_is_accepted_as_in_stock(target: Target) -> None:
    """GHSA-4993-m7g5-r9hh: etcd leaves the length to the operator."""
    target.auth("UserAdd", target.token("root"), name="short", password="x")
    assert target.token("short", "x")


def test_CVE_2026_33186_path_without_leading_slash_is_unimplemented(target: Target) -> None:
    """Go's gRPC served such a path, and rules for the right path did not apply to it."""
    get = Step("", "etcdserverpb.KV/Range", rpc.RangeRequest(key=b"a1"), rpc.RangeResponse)
    assert str(target.answer(get)).startswith("UNIMPLEMENTED")


def test_lease_revoke_needs_permission_for_attached_keys(target: Target) -> None:
    revoke = step("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=LEASES["of b"]))
    assert target.answer(revoke, target.token("both")) == DENIED
