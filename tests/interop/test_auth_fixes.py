"""Faults of authentication that etcd has fixed. A docstring names the pull request."""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import cast
from urllib.request import urlopen

import jwt
import pytest

from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.auth_pb2 import Permission
from tests.support.cluster import Cluster, start_cluster, start_member
from tests.support.interop.auth_matrix import (
    BAD_TOKEN,
    DENIED,
    NOT_LOGGED_IN,
    PASSWORD,
    Step,
    Target,
    secured,
    step,
)
from tests.support.releases import TODAY
from tests.support.waiting import wait_until

DEADLINE_S = 30.0
STATUS = step("Auth/AuthStatus", rpc.AuthStatusRequest(), lambda status: status.authRevision)


def put(key: bytes, value: bytes = b"") -> Step:
    return step("KV/Put", rpc.PutRequest(key=key, value=value))


def get(key: bytes) -> Step:
    return step("KV/Range", rpc.RangeRequest(key=key), lambda response: response.kvs[0].value)


@pytest.mark.parametrize("kind", ["kvorum3.5", "kvorum"])
def test_denied_watch_is_not_reported_with_the_id_of_another(kind: str) -> None:
    """14563: with ID 0, Go's client closed the first watch of the stream."""
    request = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"b1"))
    watch = step("Watch/Watch", request, lambda got: (got.canceled, got.watch_id), streams=True)
    with secured(kind) as (_, target):
        assert target.answer(watch, target.token("reader")) == (True, -1)


def test_auth_status_needs_no_login_since_3_7() -> None:
    """20802."""
    with secured("kvorum3.7") as (_, target):
        revision = target.answer(STATUS, target.token("root"))
        assert isinstance(revision, int)
        assert target.answer(STATUS) == target.answer(STATUS, target.token("nobody")) == revision
        assert target.answer(STATUS, "wrong.1") == BAD_TOKEN


def test_user_without_roles_lists_members_and_alarms_and_gets_the_status() -> None:
    """21549 and 21811."""
    with secured("kvorum") as (_, target):
        for method, request in (
            ("Cluster/MemberList", rpc.MemberListRequest()),
            ("Maintenance/Alarm", rpc.AlarmRequest()),
            ("Maintenance/Status", rpc.StatusRequest()),
        ):
            call = step(method, request, lambda _: "served")
            assert target.answer(call, target.token("nobody")) == "served"


def test_call_without_a_valid_token_is_counted() -> None:
    """21329."""
    with secured("kvorum") as (server, target):
        assert target.answer(get(b"a1"), "wrong.1") == BAD_TOKEN
        with urlopen(f"http://{server.target}/metrics", timeout=DEADLINE_S) as response:
            lines = response.read().decode().splitlines()
    row = 'grpc_server_handled_total{grpc_code="Unauthenticated",grpc_method="Range",'
    assert [line.split()[-1] for line in lines if line.startswith(row)] == ["1"]


def test_endpoint_command_with_cluster_flag_logs_in() -> None:
    """21530, and 14132: a connection to another endpoint lost the token."""
    with secured("kvorum") as (server, _):
        flags = f"--endpoints={server.target}", f"--user=root:{PASSWORD}", "--write-out=json"
        for command in ("status", "health", "hashkv"):
            (row,) = json.loads(TODAY.run("etcdctl", *flags, "endpoint", command, "--cluster"))
            assert "error" not in row


def test_user_added_through_the_gateway_without_options_can_log_in(tmp_path: Path) -> None:
    """11418, and 21993: a JWT that could not be parsed was logged."""
    (tmp_path / "key").write_bytes(b"k" * 32)
    flags = f"--auth-token=jwt,sign-method=HS256,priv-key={tmp_path}/key", "--log-level=debug"
    with start_member("kvorum", "--bcrypt-cost=4", *flags) as server:
        body = json.dumps({"name": "web", "password": PASSWORD}).encode()
        urlopen(f"http://{server.target}/v3/auth/user/add", body, DEADLINE_S).close()
        with closing(Target(server.target)) as target:
            target.prepare()
            token = target.token("web")
            forged = jwt.encode(
                {"username": "root", "revision": 99}, jwt.Key.load(b"x" * 32, "HS256")
            )
            assert target.answer(get(b"a1"), token) == DENIED
            for invalid in (forged, token[:-4]):
                assert target.answer(get(b"a1"), invalid) == BAD_TOKEN
        server.terminate()
        for secret in (token, forged):
            assert secret.split(".")[1] not in server.log_text()


def test_restart_after_failed_auth_entries_keeps_the_auth_revision() -> None:
    """13946: such entries left the database behind the snapshot. 11652: a replay counted twice."""
    duplicate = step("Auth/RoleAdd", rpc.AuthRoleAddRequest(name="reader"))
    with secured("kvorum", "--snapshot-count=3") as (server, target):
        root = target.token("root")
        revision = target.answer(STATUS, root)
        for _ in range(10):
            assert "already exists" in str(target.answer(duplicate, root))
        for stop in (server.kill9, server.terminate):
            stop()
            server.restart()
            with closing(Target(server.target)) as restarted:
                assert restarted.answer(STATUS, restarted.token("root")) == revision


@contextmanager
def left_behind(cluster: Cluster, index: int, leader_index: int, leader: Target) -> Iterator[None]:
    """Make a member learn of the block's changes only from a snapshot."""

    def snapshots() -> int:
        return cluster.members[index].log_text().count('"applied snapshot"')

    before = snapshots()
    cluster.network.cut([index], {0, 1, 2} - {index})
    yield
    root = leader.token("root")
    status = step("Maintenance/Status", rpc.StatusRequest(), lambda status: status.raftIndex)
    changed_at = leader.answer(status, root)

    def is_compacted() -> bool:
        assert leader.answer(put(b"filler"), root) == "ok"
        log = cluster.members[leader_index].log_text()
        # A leader that was still probing sends a snapshot into the cut, and retains its log for it.
        if re.findall(r'(\w+) database snapshot"', log)[-1:] == ["sending"]:
            cluster.network.reset_all()
        indexes = re.findall(r'"compact-index":(\d+)', log)
        return any(int(text) > cast("int", changed_at) for text in indexes)

    wait_until(is_compacted, "the Raft log is not compacted", interval_s=0.01)
    cluster.network.reset_all()  # drops the entries in transit
    cluster.network.heal()
    wait_until(lambda: snapshots() > before, "no snapshot was applied")


def test_follower_takes_users_and_permissions_from_a_snapshot() -> None:
    """13205: it then issued no tokens. 14648: it kept the old permissions, and diverged."""
    flags = ["--bcrypt-cost=4", "--snapshot-count=10", "--snapshot-catchup-entries=5"]
    with start_cluster(flags=flags, proxied=True) as cluster, ExitStack() as stack:
        targets = [stack.enter_context(closing(Target(target))) for target in cluster.targets]
        ids = [cluster.status(index).header.member_id for index in range(3)]
        first = cluster.wait_leader()
        second, index = (first + 1) % 3, (first + 2) % 3
        leader, follower = targets[first], targets[index]
        with left_behind(cluster, index, first, leader):
            leader.prepare()
        assert follower.answer(put(b"a1")) == NOT_LOGGED_IN
        assert follower.answer(put(b"a1"), follower.token("writer")) == "ok"
        # A member that has sent a snapshot retains its Raft log for a while.
        move = step("Maintenance/MoveLeader", rpc.MoveLeaderRequest(targetID=ids[second]))
        assert leader.answer(move, leader.token("root")) == "ok"
        leader = targets[second]
        root, more = leader.token("root"), Permission(permType="WRITE", key=b"z")
        with left_behind(cluster, index, second, leader):
            leader.auth("RoleGrantPermission", root, name="writer", perm=more)
            leader.auth("RoleRevokePermission", root, role="writer", key=b"a", range_end=b"b")
        assert leader.answer(put(b"z", b"granted"), leader.token("writer")) == "ok"
        assert follower.answer(get(b"z"), follower.token("root")) == b"granted"
        assert follower.answer(put(b"a1"), follower.token("writer")) == DENIED
