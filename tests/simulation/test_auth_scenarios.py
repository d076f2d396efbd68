"""Requests that wait while users, roles or the state of auth change."""

import asyncio
from collections.abc import Iterator

import pytest

from kvorum import client as library
from kvorum.client.options import ClientOptions
from kvorum.errors import MemberNotLearnerError, UserEmptyError
from kvorum.proto import rpc_pb2 as rpc
from kvorum.server.api.watch_permissions import RECHECK_INTERVAL_S
from kvorum.server.interfaces.clients import Caller
from tests.simulation.clients.client import Client
from tests.simulation.clients.operator_requests import auth_request
from tests.simulation.clients.watcher import Watcher
from tests.simulation.cluster import Simulation
from tests.simulation.settings import OPTIONS, Settings

EVERYTHING = rpc.RangeRequest(key=b"k", range_end=b"l")


@pytest.fixture
def ready() -> Iterator[Simulation]:
    """A cluster that has a root user, and whose ranges are long reads."""
    constants = {"mvcc.requests.KEYS_AT_ONCE_MAX": 1}
    with Simulation(1, Settings(options={"emulated_version": "3.7"}, constants=constants)) as sim:
        sim.call(*auth_request("UserAdd", name=b"root", password=b"secret"))
        sim.call(*auth_request("UserGrantRole", user=b"root", role=b"root"))
        for key in (b"k1", b"k2"):
            sim.put(key)
        sim.settle()
        yield sim


def enable_and_write(sim: Simulation) -> None:
    sim.call(*auth_request("AuthEnable"))
    sim.wait(sim.client.log_in(sim.leader))
    sim.put(b"k-secret")


@pytest.mark.parametrize("method", ["KV/Range", "KV/RangeStream"])
def test_anonymous_read_on_a_member_that_has_yet_to_enable_auth_is_denied(
    ready: Simulation, method: str
) -> None:
    behind = ready.followers[0]
    ready.cut([ready.leader], [behind])
    enable_and_write(ready)

    async def read() -> None:
        with pytest.raises(UserEmptyError):
            await Client(ready, "anonymous").call(method, EVERYTHING, behind)

    reading = ready.spawn(read())
    ready.run(0.05)
    assert not behind.server.state.auth.enabled
    ready.heal()
    ready.run_until(reading.done, "the read ends")


def test_watch_on_a_follower_gets_no_event_after_its_user_is_deleted(ready: Simulation) -> None:
    ready.call(*auth_request("UserAdd", name=b"ann", password=b"secret"))
    ready.call(*auth_request("UserGrantRole", user=b"ann", role=b"root"))
    enable_and_write(ready)
    ready.is_eventful = False  # so the watcher keeps its stream
    watcher = Watcher(Client(ready, "ann", b"ann"), b"k", b"l", machine=ready.followers[0])
    watching = ready.spawn(watcher.run())
    ready.run_until(lambda: watcher.next_revision, "the watch is created")
    ready.call(*auth_request("UserDelete", name=b"ann"))
    ready.run(2 * RECHECK_INTERVAL_S + 1)
    ready.put(b"k-later")
    ready.run(1)
    assert [event.kv.key for event in watcher.missing(ready.oracle.model.now.revision)] == [
        b"k-later"
    ]
    watching.cancel()


def test_serializable_range_stream_is_checked_when_it_starts_to_read(ready: Simulation) -> None:
    """Entries may be applied between the gate and the first step of the call's task."""
    leader = ready.leader
    anonymous = leader.server.callers.api(lambda: Caller(b""))
    chunks = anonymous.range_stream(rpc.RangeRequest(key=b"k-secret", serializable=True))
    enable_and_write(ready)

    async def read() -> None:
        with pytest.raises(UserEmptyError):
            await anext(chunks)

    ready.wait(leader.call(read()))


def test_promotion_through_a_follower_is_forwarded_although_auth_is_being_disabled(
    ready: Simulation,
) -> None:
    behind = ready.followers[0]
    enable_and_write(ready)
    ready.settle()
    ready.cut([ready.leader], [behind])
    ready.call(*auth_request("AuthDisable"))
    root = behind.server.callers.api(lambda: Caller(b"root"))
    in_sync = ready.id_of(ready.leader)  # one that lags would be refused for that

    async def promote() -> None:
        assert behind.server.state.auth.enabled
        with pytest.raises(MemberNotLearnerError):
            await root.member_promote(in_sync)

    promoting = ready.spawn(behind.call(promote()))
    ready.run(0.05)
    ready.heal()
    ready.run_until(promoting.done, "the promotion ends")
    promoting.result()


@pytest.mark.slow
def test_library_is_served_by_a_member_whose_clock_is_ahead_by_more_than_a_jwts_ttl() -> None:
    jwt = next(one for one in OPTIONS["auth_token"] if one.endswith("ttl=5s"))
    with Simulation(1, Settings(options={"auth_token": jwt})) as sim:
        sim.call(*auth_request("UserAdd", name=b"root", password=b"secret"))
        sim.call(*auth_request("UserGrantRole", user=b"root", role=b"root"))
        sim.call(*auth_request("AuthEnable"))
        sim.settle()
        behind, _, ahead = sorted(sim.members(), key=lambda one: one.process.since_boot())
        assert ahead.process.since_boot() > behind.process.since_boot() + 60

        async def use() -> None:
            endpoints, options = (
                [ahead.client_url, behind.client_url],
                ClientOptions(round_robin=True),
            )
            login = {"user": "root", "password": "secret"}
            async with library.Client(endpoints, **login, options=options) as client:
                for calls_count in (2, 1, 0, 3):
                    for _ in range(calls_count):
                        await client.kv.get(b"k")
                    async with client.watch(b"k") as watch:
                        await watch.wait_created()
                    await asyncio.sleep(5)

        sim.wait(use())
