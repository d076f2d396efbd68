"""Where old and late patches of etcd differ, an emulated version acts as the patch it reports."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from kvorum.errors import CompactedError
from tests.support.cluster import start_cluster, start_member
from tests.support.params import extended
from tests.support.random_requests import Connection, jwt_flag

KINDS = ["kvorum3.4", "kvorum3.5", extended("stock3.5")]
QUICK = "--bcrypt-cost=4"
LONG_PASSWORD = "x" * 73
STALE = "etcdserver: revision of auth store is old"


@pytest.mark.parametrize("kind", KINDS)
def test_limits_are_those_of_the_reported_patch(kind: str) -> None:
    with start_member(kind, QUICK) as server, Connection(server) as member:
        server.wait_versions()
        revision = [member.call("Put", key=b"a/1") for _ in range(3)][1].header.revision
        member.call("Compact", revision=revision, physical=True)
        assert not member.refusal("HashKV", revision=revision)
        assert (
            "exceeds 72 bytes" in member.refusal("UserAdd", name="ann", password=LONG_PASSWORD)[1]
        )


@pytest.mark.parametrize("kind", KINDS)
def test_ended_token_gets_the_error_on_which_clients_log_in(kind: str, tmp_path: Path) -> None:
    with start_member(kind, QUICK, jwt_flag(tmp_path)) as server, Connection(server) as member:
        server.wait_versions()
        member.enable_auth({"app": {b"a": "READWRITE"}})
        stale = member.login("app")
        member.call("RoleAdd", member.login("root"), name="unrelated")
        assert member.refusal("Put", stale, key=b"a/1")[1] == STALE
        for token, reason in ((stale, STALE), ("wrong", "etcdserver: invalid auth token")):
            watch = member.call("Watch", token, create_request={"key": b"a/1"})
            assert watch.cancel_reason.endswith(reason)

        if kind.endswith("3.5"):  # before the token is checked
            negative = {"key": b"a/1", "start_revision": -1}
            watch = member.call("Watch", stale, create_request=negative)
            assert (watch.watch_id, watch.cancel_reason) == (-1, CompactedError.text)


def test_member_rejects_at_apply_what_a_stock_35_neighbor_rejects() -> None:
    """Stock proposes the grant before it checks it."""
    with start_cluster(["kvorum3.5", "stock3.5"], flags=[QUICK]) as cluster, ExitStack() as stack:
        ours, stock = (stack.enter_context(Connection(member)) for member in cluster.members)
        cluster.wait_version(0, "3.5")
        stock.call("RoleAdd", name="role")
        empty = {"key": b"b", "range_end": b"a"}
        assert "invalid auth" in stock.refusal("RoleGrantPermission", name="role", perm=empty)[1]
        assert list(ours.call("RoleGet", role="role").perm) == []


def test_stock_35_neighbor_accepts_a_simple_token() -> None:
    """Stock compares the whole token, with the Raft index at its end."""
    with start_cluster(["kvorum3.5", "stock3.5"], flags=[QUICK]) as cluster, ExitStack() as stack:
        ours, stock = (stack.enter_context(Connection(member)) for member in cluster.members)
        cluster.wait_version(0, "3.5")
        ours.enable_auth({})
        token = ours.login("root")
        stock.login("root")  # so it has applied the login before
        assert not stock.refusal("Put", token, key=b"a")
