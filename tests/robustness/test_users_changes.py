"""Authentication is enabled, disabled and changed while clients are in the middle of something."""

from collections.abc import Callable, Iterator
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import grpc
import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.support.cluster import start_cluster
from tests.support.interop.auth_matrix import (
    ANSWER_S,
    BAD_TOKEN,
    LEASES,
    PASSWORD,
    Step,
    Target,
    secured,
    step,
)
from tests.support.random_requests import jwt_flag
from tests.support.servers import start_server

NOT_LOGGED_IN = "etcdserver: user name is empty"
COME_AGAIN = "etcdserver: authentication was enabled; reopen the stream"
SLOW_HASH = "--bcrypt-cost=13"
"""A password takes half a second and more."""


class Open:
    """A call whose headers are sent, and whose messages come one by one."""

    def __init__(self, target: Target, method: str, kind: Any, token: str = "") -> None:
        self._kind = kind
        self._messages: SimpleQueue[bytes | None] = SimpleQueue()
        self._call = target.channel.stream_stream(f"/etcdserverpb.{method}")(
            iter(self._messages.get, None),
            timeout=ANSWER_S,
            metadata=(("token", token),) if token else (),
        )

    def ask(self, request: Any) -> Any:
        """The next answer, or the text of the call's end."""
        self._messages.put(request.SerializeToString())
        return self.next()

    def next(self) -> Any:
        try:
            return self._kind.FromString(next(self._call))
        except grpc.RpcError as error:
            return error.details()

    def close(self) -> None:
        self._messages.put(None)
        self._call.cancel()


Opened = Callable[..., Open]


@pytest.fixture
def opened() -> Iterator[Opened]:
    calls: list[Open] = []

    def begin(*arguments: Any) -> Open:
        calls.append(Open(*arguments))
        return calls[-1]

    yield begin
    for call in calls:
        call.close()


def watch(key: bytes) -> rpc.WatchRequest:
    return rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=key, start_revision=1))


def test_request_racing_auth_enable_is_authorized_alike_on_all_members(
    opened: Opened,
) -> None:
    with start_cluster(flags=["--bcrypt-cost=4"]) as cluster:
        target = Target(cluster.members[0].target)
        requests = {
            "KV/Put": rpc.PutRequest(key=b"b1", value=b"changed"),
            "KV/Range": rpc.RangeRequest(key=b"b1"),
            "Auth/UserAdd": rpc.AuthUserAddRequest(name="intruder", password=PASSWORD),
        }
        calls = {method: opened(target, method, rpc.PutResponse) for method in requests}
        # What is answered behind them on the same connection shows that they have arrived.
        target.prepare()
        answers = {method: call.ask(requests[method]) for method, call in calls.items()}
        assert answers == dict.fromkeys(requests, NOT_LOGGED_IN)
        user = rpc.AuthUserGetRequest(name="intruder")
        get = Step("", "/etcdserverpb.Auth/UserGet", user, rpc.AuthUserGetResponse)
        assert "user name not found" in str(target.answer(get, target.token("root")))
        target.close()


def test_unauthenticated_user_add_racing_auth_enable_applies_nowhere() -> None:
    """The password is hashed meanwhile. Other members refuse what nobody has signed."""
    with start_server(extra_flags=[SLOW_HASH]) as server:
        target = Target(server.target)
        target.auth("UserAdd", name="root", password=PASSWORD)
        target.auth("RoleAdd", name="root")
        target.auth("UserGrantRole", user="root", role="root")
        add = rpc.AuthUserAddRequest(name="intruder", password=PASSWORD)
        adding = target.channel.unary_unary("/etcdserverpb.Auth/UserAdd").future(
            add.SerializeToString(), timeout=ANSWER_S
        )
        target.auth("AuthEnable")
        assert adding.exception().details() == NOT_LOGGED_IN
        assert list(target.auth("UserList", target.token("root")).users) == ["root"]
        target.close()


def test_stream_opened_before_auth_enable_gets_no_further_access(
    opened: Opened,
) -> None:
    with start_server(extra_flags=["--bcrypt-cost=4"]) as server:
        target = Target(server.target)
        watching = opened(target, "Watch/Watch", rpc.WatchResponse)
        keeping = opened(target, "Lease/LeaseKeepAlive", rpc.LeaseKeepAliveResponse)
        saving = opened(target, "Maintenance/Snapshot", rpc.SnapshotResponse)
        assert watching.ask(watch(b"a1")).created
        assert keeping.ask(rpc.LeaseKeepAliveRequest(ID=9)).TTL == 0
        target.prepare()
        assert watching.next().events[0].kv.key == b"a1"  # what it has asked for goes on
        assert watching.ask(watch(b"b1")) == COME_AGAIN
        assert keeping.ask(rpc.LeaseKeepAliveRequest(ID=LEASES["of b"])) == COME_AGAIN
        assert saving.ask(rpc.SnapshotRequest()) == COME_AGAIN
        target.close()


def test_password_change_invalidates_jwt_tokens(
    tmp_path: Path,
) -> None:
    """Stock looks at their revision where keys are asked for, and nowhere else."""
    with secured("kvorum", jwt_flag(tmp_path)) as (_, target):
        stolen = target.token("root")
        target.auth("RoleAdd", stolen, name="one")
        target.auth("RoleAdd", stolen, name="two")  # with one login, as with stock
        target.auth("UserChangePassword", stolen, name="root", password="new")
        add = step("Auth/RoleAdd", rpc.AuthRoleAddRequest(name="three"))
        assert target.answer(add, stolen) == BAD_TOKEN
        assert target.answer(add, target.token("root", "new")) == "ok"


def test_authenticated_stream_survives_auth_disable(opened: Opened) -> None:
    with secured("kvorum") as (_, target):
        token = target.token("reader")
        watching = opened(target, "Watch/Watch", rpc.WatchResponse, token)
        keeping = opened(target, "Lease/LeaseKeepAlive", rpc.LeaseKeepAliveResponse, token)
        assert watching.ask(watch(b"a9")).created
        assert keeping.ask(rpc.LeaseKeepAliveRequest(ID=LEASES["empty"])).TTL
        target.auth("AuthDisable", target.token("root"))
        assert keeping.ask(rpc.LeaseKeepAliveRequest(ID=LEASES["of b"])).TTL
        answer = watching.ask(watch(b"b9"))
        assert (answer.created, answer.canceled) == (True, False)


def test_failed_login_costs_the_same_for_unknown_user() -> None:
    with start_server(extra_flags=["--bcrypt-cost=11"]) as server:
        target = Target(server.target)
        target.auth("UserAdd", name="root", password=PASSWORD)
        target.auth("RoleAdd", name="root")
        target.auth("UserGrantRole", user="root", role="root")
        target.auth("AuthEnable")

        def cpu_ticks() -> int:
            fields = Path(f"/proc/{server.pid}/stat").read_text().rpartition(")")[2].split()
            return int(fields[11]) + int(fields[12])

        def rejection_cost(name: str) -> int:
            login = step("Auth/Authenticate", rpc.AuthenticateRequest(name=name, password="wrong"))
            before = cpu_ticks()
            assert "invalid user ID or password" in str(target.answer(login))
            return cpu_ticks() - before

        rejection_cost("unknown")
        # Both must hash the password, which takes nearly all of the server's CPU time.
        assert rejection_cost("unknown") > rejection_cost("root") / 5
        target.close()
