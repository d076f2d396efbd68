"""Users and roles in a cluster of Kvorum and stock members, asked and changed at the stock one."""

import re
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.auth_pb2 import Permission
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster
from tests.support.interop.auth_matrix import DENIED, LEASES, Step, Target, step
from tests.support.interop.backups import rows_of
from tests.support.params import extended
from tests.support.programs import run_program
from tests.support.stock import require_stock_35
from tests.support.waiting import wait_until

STOCK = 2
KINDS = ("kvorum3.5", "kvorum3.5", "stock3.5")
SALTED = re.compile(rb"(?<=\$2a\$04\$)[./A-Za-z0-9]{53}")
LIFE = step(
    "Lease/LeaseTimeToLive",
    rpc.LeaseTimeToLiveRequest(ID=LEASES["of a"], keys=True),
    lambda response: list(response.keys),
)
PROMOTE = step("Cluster/MemberPromote", rpc.MemberPromoteRequest(ID=1))
BUCKETS = (b"auth", b"authUsers", b"authRoles")


def at(cluster: Cluster, index: int, *arguments: str | bytes, fails: bool = False) -> str:
    """What stock's etcdctl prints when a member is asked, or the error that it tells."""
    endpoints = f"--endpoints={cluster.targets[index]}"
    done = run_program(require_stock_35().etcdctl, endpoints, *arguments, errors="replace")
    assert (done.returncode != 0) == fails, (arguments, done.stdout, done.stderr)
    return done.stderr if fails else done.stdout


def auth_rows(member_dir: Path) -> dict[bytes, list[tuple[bytes, bytes]]]:
    rows = rows_of(member_dir / "member" / "snap" / "db")
    return {bucket: rows[bucket] for bucket in BUCKETS}


def without_salts(rows: dict[bytes, list[tuple[bytes, bytes]]]) -> object:
    """Members of 3.4 hash each password for themselves."""
    return {
        bucket: [(key, SALTED.sub(b"", value)) for key, value in found]
        for bucket, found in rows.items()
    }


def test_mixed_cluster_replicates_users_and_roles() -> None:
    with start_cluster(KINDS) as cluster:
        for question in ("user list", "role list", "auth status", "auth disable"):
            at(cluster, STOCK, *question.split())
        refusal = at(cluster, STOCK, "auth", "enable", fails=True)
        assert "root user does not exist" in refusal
        at(cluster, STOCK, "user", "add", "ann:secret")
        at(cluster, STOCK, "user", "add", b"b\xfcrger:secret")
        at(cluster, STOCK, "role", "add", "reader")
        at(cluster, STOCK, "role", "grant-permission", "reader", "read", "a", "z")
        at(cluster, STOCK, "user", "grant-role", "ann", "reader")
        at(cluster, 0, "user", "add", "bob:secret")
        at(cluster, 1, "user", "grant-role", "bob", "reader")
        with Calls(cluster.targets[STOCK]) as calls:
            calls.put(b"after")
        cluster.wait_equal_hashes()
        for index in range(len(KINDS)):
            assert "Roles: reader" in at(cluster, index, "user", "get", "ann")
            assert "AuthRevision: 8" in at(cluster, index, "auth", "status")
        cluster.kill(0)
        cluster.restart(0)
        for index in range(1, len(KINDS)):
            cluster.restart(index)
        cluster.wait_equal_hashes()
        assert "Roles: reader" in at(cluster, 0, "user", "get", "bob")
        for index in range(len(KINDS)):
            cluster.stop(index)
        first, *others = [auth_rows(member.data_dir) for member in cluster.members]
        assert [name for name, _ in first[b"authUsers"]] == [b"ann", b"bob", b"b\xfcrger"]
        assert others == [first, first]


@pytest.mark.parametrize(
    "kinds",
    [("kvorum3.4", "stock3.4"), extended(("kvorum3.5", "stock3.5")), ("kvorum", "stock3.6")],
    ids=lambda kinds: kinds[1],
)
def test_mixed_cluster_enforces_same_permissions(kinds: tuple[str, str]) -> None:
    """Whoever leads, wherever a user has logged in, and wherever the request comes."""
    with start_cluster((*kinds, kinds[0]), flags=["--bcrypt-cost=4"]) as cluster:
        targets = [Target(target) for target in cluster.targets]
        targets[0].prepare()
        for number, leader in enumerate((0, 1)):
            root = targets[leader].token("root")
            targets[leader].auth("AuthDisable", root)
            cluster.move_leader(leader)
            targets[1 - leader].auth("AuthEnable")
            _use(targets, number, stock=kinds[1])
        root = targets[0].token("root")
        targets[0].auth("AuthDisable", root)
        before = cluster.wait_equal_hashes().hash
        cluster.kill(0)
        cluster.restart(0)
        assert cluster.wait_equal_hashes().hash == before
        for target in targets:
            target.close()
        for index in range(len(kinds)):
            cluster.stop(index)
        ours, theirs = (auth_rows(member.data_dir) for member in cluster.members[:2])
        assert without_salts(ours) == without_salts(theirs)
        assert (ours == theirs) == (kinds[1] != "stock3.4")


@pytest.mark.parametrize(("end", "expected"), [(b"x", "ok"), (b"a", DENIED)])
def test_mixed_cluster_agrees_on_txn_with_empty_range(end: bytes, expected: str) -> None:
    """Stock refuses the one that ends before it begins, with these permissions."""
    nothing = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"x", range_end=end))
    with start_cluster(("kvorum", "stock3.6"), flags=["--bcrypt-cost=4"]) as cluster:
        targets = [Target(target) for target in cluster.targets]
        targets[0].prepare()
        root = targets[0].token("root")
        one_more = Permission(permType=Permission.WRITE, key=b"x")
        targets[0].auth("RoleGrantPermission", root, name="writer", perm=one_more)
        writer = targets[0].token("writer")
        read = rpc.RangeRequest(key=b"a1")
        value = step("KV/Range", read, lambda answer: answer.kvs[0].value)
        for target, text in zip(targets, (b"by ours", b"by theirs"), strict=True):
            change = rpc.RequestOp(request_put=rpc.PutRequest(key=b"a1", value=text))
            request = rpc.TxnRequest(success=[nothing, change])
            assert target.answer(step("KV/Txn", request), writer) == expected
            kept = text if expected == "ok" else b"v"
            assert [one.answer(value, root) for one in targets] == [kept, kept]
        for target in targets:
            target.close()


def _use(targets: list[Target], number: int, *, stock: str) -> None:
    """Do what is permitted and what is not, at each member with tokens of each."""
    for here, login in product(targets, targets):
        root, both, nobody = (login.token(user) for user in ("root", "both", "nobody"))
        key = b"a-%d-%d-%d" % (number, targets.index(here), targets.index(login))
        if targets.index(here) == 1:
            _wait_known(here, nobody)  # the last of the three
        for token, expected in ((both, "ok"), (nobody, DENIED), (root, "ok")):
            assert here.answer(put(key), token) == expected
        assert here.answer(put(b"b" + key), both) == DENIED
        # What the leader has to tell or do, whoever is asked.
        assert here.answer(LIFE, root) == [b"a2"]
        if stock == "stock3.6":
            assert here.answer(PROMOTE, root) == "NOT_FOUND: etcdserver: member not found"
            assert here.answer(PROMOTE, both) == DENIED
        if stock != "stock3.4" or here is not targets[1]:  # that binary is unpatched
            assert here.answer(nested(b"b-nested" + key), nobody) == DENIED
    # To let a lease end is to delete its keys, which the leader does for nobody in particular.
    here, key = targets[0], b"a-lease-%d" % number
    root = here.token("root")
    request = rpc.LeaseGrantRequest(TTL=1)

    def attach_key() -> bool:
        granted = here.must("/etcdserverpb.Lease/LeaseGrant", request, rpc.LeaseGrantResponse, root)
        answer = here.answer(put(key, lease=granted.ID), root)
        assert answer == "ok" or "lease not found" in str(answer)  # it has expired already
        return answer == "ok"

    wait_until(attach_key)
    wait_until(lambda: here.answer(get(key), root) == 0, "the lease does not end")


def _wait_known(stock: Target, token: str) -> None:
    """A stock member may not have heard of a login yet that another has answered."""
    wait_until(
        lambda: "invalid auth token" not in str(stock.answer(get(b"a1"), token)),
        "the login does not get there",
    )


def put(key: bytes, **fields: Any) -> Step:
    return step("KV/Put", rpc.PutRequest(key=key, value=b"v", **fields))


def get(key: bytes) -> Step:
    return step("KV/Range", rpc.RangeRequest(key=key), lambda r: r.count)


def nested(key: bytes) -> Step:
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=b"v"))
    inner = rpc.RequestOp(request_txn=rpc.TxnRequest(success=[put]))
    return step("KV/Txn", rpc.TxnRequest(success=[inner]))
