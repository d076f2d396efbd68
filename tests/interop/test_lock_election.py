"""Locks and elections: the services beside stock's, stock etcdctl's commands, and both mixed."""

import os
import re
import select
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing
from typing import Any

import grpc
import pytest
from google.protobuf.message_factory import GetMessageClass

from kvorum import Etcd, LockTimeoutError
from kvorum.proto import election_pb2 as election
from tests.support.commands import etcdctl_command, output_of
from tests.support.programs import start_program
from tests.support.random_requests import METHODS
from tests.support.servers import Server, start_server
from tests.support.stock import ALONE_FLAGS
from tests.support.waiting import wait_until

DEADLINE_S = 60.0
STOCK_CLIENTS = ("stock3.5", "stock3.4")


class Api:
    """One connection. Answers are what does not differ between two clusters, as text."""

    def __init__(self, target: str) -> None:
        self.channel = grpc.insecure_channel(
            target, options=(("grpc.use_local_subchannel_pool", 1),)
        )

    def close(self) -> None:
        self.channel.close()

    def begin(self, method: str, /, timeout: float = DEADLINE_S, **fields: Any) -> Any:
        described = METHODS[method]
        path = f"/{described.containing_service.full_name}/{method}"
        request, response = map(GetMessageClass, (described.input_type, described.output_type))
        call = self.channel.unary_unary(
            path,
            request_serializer=request.SerializeToString,
            response_deserializer=response.FromString,
        )
        return call.future(request(**fields), timeout=timeout)

    def call(self, method: str, /, **fields: Any) -> str:
        return told(self.begin(method, **fields))

    def keys(self, prefix: bytes) -> list[bytes]:
        found = self.begin("Range", key=prefix, range_end=prefix[:-1] + b"0").result()
        return [kv.key for kv in found.kvs]

    def observe(self, name: bytes) -> Any:
        call = self.channel.unary_stream(
            "/v3electionpb.Election/Observe",
            request_serializer=election.LeaderRequest.SerializeToString,
            response_deserializer=election.LeaderResponse.FromString,
        )
        return call(election.LeaderRequest(name=name), timeout=DEADLINE_S)


def told(future: Any) -> str:
    """What a call was answered, without what names the cluster."""
    try:
        response = future.result(DEADLINE_S)
    except grpc.RpcError as error:
        return f"{error.code().name} {error.details()}"
    header = response.header
    assert header.cluster_id
    assert header.member_id
    assert header.raft_term
    header.cluster_id = header.member_id = header.raft_term = 0
    return str(response)


@pytest.fixture
def api(server: Server) -> Iterator[Api]:
    with closing(Api(server.target)) as opened:
        yield opened


def leader_key(name: bytes, lease: int, rev: int) -> election.LeaderKey:
    return election.LeaderKey(name=name, key=b"%b/%x" % (name, lease), rev=rev, lease=lease)


def held_and_free(api: Api) -> Iterator[str]:
    api.call("LeaseGrant", TTL=600, ID=1001)
    yield api.call("Lock", name=b"a", lease=1001)
    yield api.call("Lock", name=b"a", lease=1001)
    yield api.call("Unlock", key=b"a/3e9")
    yield api.call("Unlock", key=b"a/3e9")
    yield api.call("Unlock")
    yield api.call("Lock", name=b"", lease=1001)
    yield api.call("Unlock", key=b"/3e9")
    yield api.call("Lock", name=b"a", lease=12345)
    yield api.call("Lock", name=b"a", lease=-1)


def queue_of_three(api: Api) -> Iterator[str]:
    for lease in (1001, 1002, 1003):
        api.call("LeaseGrant", TTL=600, ID=lease)
    yield api.call("Lock", name=b"q", lease=1001)
    waiting = []
    for lease in (1002, 1003):
        waiting.append(api.begin("Lock", name=b"q", lease=lease))
        wait_until(lambda: len(api.keys(b"q/")) == 1 + len(waiting), "the waiter's key is put")
    yield api.call("LeaseRevoke", ID=1002)
    yield api.call("Unlock", key=b"q/3e9")
    yield from map(told, waiting)


def own_lease(api: Api) -> Iterator[str]:
    got = api.begin("Lock", name=b"own").result()
    name, lease = got.key.split(b"/")
    yield name.decode()
    kv = api.begin("Range", key=got.key).result().kvs[0]
    yield str(kv.lease == int(lease, 16))
    yield api.call("Unlock", key=got.key)


def standing(api: Api) -> Iterator[str]:
    for lease in (1001, 1002):
        api.call("LeaseGrant", TTL=600, ID=lease)
    yield api.call("Leader", name=b"e")
    yield api.call("Campaign", name=b"e", lease=1001, value=b"one")
    yield api.call("Campaign", name=b"e", lease=1001, value=b"one")
    yield api.call("Campaign", name=b"e", lease=1001, value=b"uno")
    yield api.call("Campaign", name=b"e", lease=777, value=b"no")
    second = api.begin("Campaign", name=b"e", lease=1002, value=b"two")
    wait_until(lambda: len(api.keys(b"e/")) == 2, "the second stands")
    yield api.call("Leader", name=b"e")
    rev = api.begin("Leader", name=b"e").result().kv.create_revision
    yield api.call("Proclaim", leader=leader_key(b"e", 1001, rev), value=b"more")
    yield api.call("Proclaim", leader=leader_key(b"e", 1001, rev + 1), value=b"stale")
    yield api.call("Resign", leader=leader_key(b"e", 1001, rev + 1))
    yield api.call("Leader", name=b"e")
    yield api.call("Resign", leader=leader_key(b"e", 1001, rev))
    yield told(second)
    yield api.call("Resign", leader=leader_key(b"e", 1001, rev))
    yield api.call("Leader", name=b"e")


def left_out(api: Api) -> Iterator[str]:
    api.call("LeaseGrant", TTL=600, ID=1001)
    yield api.call("Proclaim", value=b"v")
    yield api.call("Resign")
    yield api.call("Proclaim", leader=election.LeaderKey(), value=b"v")
    yield api.call("Resign", leader=election.LeaderKey())
    missing = election.LeaderKey(name=b"e", key=b"none", lease=4242)
    yield api.call("Proclaim", leader=missing, value=b"v")
    missing.lease = 1001
    yield api.call("Proclaim", leader=missing, value=b"v")
    yield api.call("Range", key=b"none")


def observed(api: Api) -> Iterator[str]:
    for lease in (1001, 1002):
        api.call("LeaseGrant", TTL=600, ID=lease)
    won = api.begin("Campaign", name=b"o", lease=1001, value=b"one").result()
    responses = api.observe(b"o")

    def next_told() -> str:
        response = next(responses)
        assert response.header.cluster_id
        assert response.header.raft_term
        return f"{response.header.revision} {response.kv}"

    yield next_told()
    api.call("Proclaim", leader=won.leader, value=b"uno")
    yield next_told()
    second = api.begin("Campaign", name=b"o", lease=1002, value=b"two")
    wait_until(lambda: len(api.keys(b"o/")) == 2, "the second stands")
    api.call("Resign", leader=won.leader)
    yield next_told()
    second.result()
    api.call("Resign", leader=second.result().leader)
    third = api.begin("Campaign", name=b"o", lease=1001, value=b"three").result()
    yield next_told()
    api.call("Put", key=third.leader.key, value=b"by hand")
    yield next_told()
    responses.cancel()


def given_up(api: Api) -> Iterator[str]:
    for lease in (1001, 1002):
        api.call("LeaseGrant", TTL=600, ID=lease)
    yield from given_up_by(api, "Lock", b"lock/")
    yield from given_up_by(api, "Campaign", b"campaign/")


def given_up_by(api: Api, method: str, prefix: bytes) -> Iterator[str]:
    name = prefix[:-1]
    yield api.call(method, name=name, lease=1001)
    cancelled = api.begin(method, name=name, lease=1002)
    wait_until(lambda: len(api.keys(prefix)) == 2, "the waiter's key is put")
    cancelled.cancel()
    wait_until(lambda: len(api.keys(prefix)) == 1, "the waiter's key is gone")
    late = api.begin(method, timeout=0.3, name=name, lease=1002)
    yield str(late.exception() is not None)
    wait_until(lambda: len(api.keys(prefix)) == 1, "the late one's key is gone")
    yield api.call("Range", key=prefix + b"3e9")


@pytest.mark.parametrize(
    "steps",
    [held_and_free, queue_of_three, own_lease, standing, left_out, observed, given_up],
    ids=lambda steps: steps.__name__,
)
def test_lock_and_election_services_match_stock(steps: Callable[[Api], Iterator[str]]) -> None:
    answers = []
    for kind in ("kvorum", "stock"):
        with start_server(kind, extra_flags=ALONE_FLAGS if kind == "stock" else ()) as server:
            api = Api(server.target)
            answers.append(list(steps(api)))
            api.close()
    assert answers[0] == answers[1]


def test_lock_waiters_are_removed_on_disconnect(server: Server, api: Api) -> None:
    holder = api.begin("Lock", name=b"broken").result()
    other = Api(server.target)
    waiting = [other.begin("Lock", name=b"broken") for _ in range(20)]
    wait_until(lambda: len(api.keys(b"broken/")) == 21, "all wait")
    other.close()
    wait_until(lambda: api.keys(b"broken/") == [holder.key], "their keys are gone")
    assert all(call.done() for call in waiting)


def test_shutdown_cancels_lock_waiters() -> None:
    """They get an error from the member, not a connection that closes after the grace period."""
    with start_server() as server:
        api = Api(server.target)
        held = api.begin("Lock", name=b"stop").result()
        waiting = [api.begin(method, name=b"stop", timeout=3600) for method in ("Lock", "Campaign")]
        wait_until(lambda: len(api.keys(b"stop/")) == 3, "both wait")
        assert server.terminate() == -signal.SIGTERM
        for call in waiting:
            assert call.code() is grpc.StatusCode.UNAVAILABLE
            assert call.details() == "etcdserver: server stopped"
        api.close()
        server.restart()
        api = Api(server.target)
        assert api.keys(b"stop/") == [held.key]
        api.close()


def running_etcdctl(
    server: Server, client: str, *arguments: str
) -> AbstractContextManager[subprocess.Popen[str]]:
    """An etcdctl in a process group of its own, as a shell would start it."""
    command = [*etcdctl_command(client), f"--endpoints={server.target}", *arguments]
    return start_program(*command, stdout=subprocess.PIPE, text=True, start_new_session=True)


def line_of(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().rstrip("\n")


@pytest.fixture(params=STOCK_CLIENTS)
def client(request: pytest.FixtureRequest) -> str:
    return str(request.param)


def test_etcdctl_and_the_service_share_a_lock(server: Server, api: Api, client: str) -> None:
    held = api.begin("Lock", name=b"both").result()
    with running_etcdctl(server, client, "lock", "both") as process:
        wait_until(lambda: len(api.keys(b"both/")) == 2, "etcdctl waits")
        third = api.begin("Lock", name=b"both")
        wait_until(lambda: len(api.keys(b"both/")) == 3, "the third waits")
        api.call("Unlock", key=held.key)
        key = line_of(process).encode()
        assert not third.done()
        assert key in api.keys(b"both/")
        process.send_signal(signal.SIGINT)
        assert third.result(DEADLINE_S).key in api.keys(b"both/")
    api.call("Unlock", key=third.result().key)


@pytest.mark.extended
@pytest.mark.parametrize("words", [("lock", "own"), ("elect", "own", "value")])
def test_etcdctl_waits_for_a_key_that_python_skips_and_both_exclude_each_other(
    server: Server, client: str, words: tuple[str, ...]
) -> None:
    def is_watched() -> bool:
        return server.metric("etcd_debugging_mvcc_watcher_total") == 1

    with Etcd(server.target, timeout_s=DEADLINE_S) as etcd:
        etcd.put("own/state", "older")
        hold = etcd.lock("own").acquire(timeout_s=0)
        with running_etcdctl(server, client, *words) as process:
            wait_until(lambda: etcd.count("own/") == 3 and is_watched(), "etcdctl waits")
            hold.release()
            assert not select.select([process.stdout], [], [], 0.5)[0]
            etcd.delete("own/state")
            assert [line_of(process)] == etcd.get_keys("own/")
            etcd.put("own/state", "newer")
            with pytest.raises(LockTimeoutError):
                etcd.lock("own").acquire(timeout_s=0.1)
        etcd.delete_prefix("own/")


def test_etcdctl_elect_proposes_and_listens(server: Server, api: Api, client: str) -> None:
    with (
        running_etcdctl(server, client, "elect", "-l", "el") as listening,
        running_etcdctl(server, client, "elect", "el", "first") as first,
    ):
        key = line_of(first)
        assert re.fullmatch("el/[0-9a-f]+", key)
        assert line_of(first) == "first"
        assert (line_of(listening), line_of(listening)) == (key, "first")
        told_leader = api.begin("Leader", name=b"el").result()
        assert (told_leader.kv.key, told_leader.kv.value) == (key.encode(), b"first")
        second = api.begin("Campaign", name=b"el", value=b"by service")
        wait_until(lambda: len(api.keys(b"el/")) == 2, "the second stands")
        first.send_signal(signal.SIGINT)
        won = second.result(DEADLINE_S).leader
        assert (line_of(listening), line_of(listening)) == (won.key.decode(), "by service")
        api.call("Proclaim", leader=won, value=b"proclaimed")
        assert (line_of(listening), line_of(listening)) == (won.key.decode(), "proclaimed")
    api.call("Resign", leader=won)


def test_lock_of_killed_holder_is_released_on_lease_expiry(
    server: Server, api: Api, client: str
) -> None:
    with running_etcdctl(server, client, "lock", "--ttl=3", "killed") as process:
        held = line_of(process)
        waiting = api.begin("Lock", name=b"killed")
        wait_until(lambda: len(api.keys(b"killed/")) == 2, "the service waits")
        os.kill(process.pid, signal.SIGKILL)
        key = waiting.result(DEADLINE_S).key
        assert api.keys(b"killed/") == [key] != [held.encode()]
    assert output_of(f"--endpoints={server.target}", "get", held, client=client) == ""
    api.call("Unlock", key=key)
