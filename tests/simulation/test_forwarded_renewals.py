"""Renewals through a follower: in crowds, across failovers, and on a stalled disk."""

import asyncio
from collections import Counter

import pytest

from kvorum.errors import NoLeaderError, PermissionDeniedError, WireError
from kvorum.peer.http import PeerConnection
from kvorum.peer.renewals import BATCH_PATH, decode_numbers
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.raftpb import Message, MessageType
from tests.simulation.clients.calls import Connections, Stream, method_named
from tests.simulation.clients.client import Client
from tests.simulation.clients.operator_requests import auth_request
from tests.simulation.test_scenarios import leader_and_terms, suffer
from tests.simulation.test_stalled_disks import stall, with_settings

TTL_S = 15
REPEAT_S = 0.5
CONNECTIONS_MAX = 4
FEW_CONNECTIONS = with_settings(constants={"peer.api_client.CONNECTIONS_MAX": CONNECTIONS_MAX})


class LeaderStream:
    """A call that requires a leader, on its own connection."""

    def __init__(self, sim, member, method, token=None):
        self.responses, self.error = [], None
        metadata = (("hasleader", "true"), *([("token", token.decode())] if token else []))

        async def connect():
            connection = await Connections(sim).to(member)
            return Stream(connection, method_named(method), None, metadata, None)

        self.stream = sim.wait(connect())
        sim.spawn(self._read())

    async def _read(self):
        try:
            while (response := await self.stream.receive()) is not None:
                self.responses.append(response)
        except WireError as error:
            self.error = type(error)


class KeepAlive(LeaderStream):
    def __init__(self, sim, member, lease_id=None, token=None):
        self.lease_id, self.sent = lease_id or sim.grant(TTL_S), 0
        super().__init__(sim, member, "Lease/LeaseKeepAlive", token)

    async def renew(self):
        """Repeat a request until there is a response, as the Go client does."""
        earlier = self.sent
        while len(self.responses) <= earlier and not self.error:
            self.sent += 1
            self.stream.send(rpc.LeaseKeepAliveRequest(ID=self.lease_id))
            await asyncio.sleep(REPEAT_S)


def renew(sim, *streams):
    """Renew on each stream. Every repeat must get its response too."""
    for one in streams:
        sim.spawn(one.renew())
    sim.run(0.01)
    sim.run_until(
        lambda: all(one.error or len(one.responses) == one.sent for one in streams), "renewals"
    )
    for one in streams:
        assert (one.error, {response.TTL for response in one.responses}) == (None, {TTL_S})


def withdraw(sim, member):
    (fault,) = stall(sim, [member])
    sim.run_until(lambda: member.server.node.is_withdrawn, "the withdrawal")
    return fault


def deliver(sim, kind, sender, receiver, term):
    async def step():
        receiver.server.node.step(Message(kind, sim.id_of(receiver), sim.id_of(sender), term=term))

    sim.wait(receiver.call(step()))


@pytest.fixture
def forwarded(sim, monkeypatch):
    """By sender and receiver, the number of renewals on each connection."""
    counts, request = {}, PeerConnection.request

    def counted(connection, method, path, headers=(), body=b""):
        if path in {"/leases", BATCH_PATH}:
            link = sim.kernel.thread.process.host, sim.network.machines[connection.url]
            count = len(decode_numbers(body)) if path == BATCH_PATH else 1
            counts.setdefault(link, Counter())[connection] += count
        return request(connection, method, path, headers, body)

    monkeypatch.setattr(PeerConnection, "request", counted)
    return counts


@pytest.mark.slow
@FEW_CONNECTIONS
@pytest.mark.parametrize("victim", ["follower", "leader"])
def test_crowd_through_a_pause_costs_few_connections_and_renewals(sim, forwarded, victim):
    leader, follower = sim.leader, sim.followers[0]
    crowd = [KeepAlive(sim, follower) for _ in range(5 * CONNECTIONS_MAX)]
    if victim == "follower":
        suffer(sim, follower, "pause", 6)
    else:
        suffer(sim, leader, "blocked_loop", 4)
    renew(sim, *crowd)
    assert min(one.sent for one in crowd) > 5
    assert len(forwarded[follower, leader]) <= CONNECTIONS_MAX
    assert forwarded[follower, leader].total() <= 3 * len(crowd)


@pytest.mark.slow
@FEW_CONNECTIONS
@pytest.mark.parametrize("fault", ["kill", "power_loss", "pause"])
def test_crowd_through_a_failover_is_forwarded_only_by_the_remaining_follower(
    sim, forwarded, fault
):
    old, survivors = sim.leader, sim.followers
    crowd = [KeepAlive(sim, one) for one in survivors * 3 * CONNECTIONS_MAX]
    renew(sim, *crowd)
    suffer(sim, old, fault)
    renew(sim, *crowd)
    (follower,) = set(survivors) - {sim.leader}
    assert [link for link in forwarded if old not in link] == [(follower, sim.leader)]
    assert all(len(connections) <= CONNECTIONS_MAX for connections in forwarded.values())
    assert forwarded[follower, sim.leader].total() <= 3 * len(crowd) // 2


def test_crowd_shares_its_requests_also_when_the_leader_must_be_confirmed(sim, forwarded):
    leader, follower = sim.leader, sim.followers[0]
    crowd = [KeepAlive(sim, follower) for _ in range(20)]
    for _ in range(2):
        sim.run(2 * sim.config.election_timeout_s)
        renew(sim, *crowd)
    assert forwarded[follower, leader].total() == 2 * len(crowd), "none was sent again singly"
    assert len(forwarded[follower, leader]) < len(crowd) // 2


def test_silent_old_leader_delays_no_renewal_after_the_election(sim):
    old, streams = sim.leader, [KeepAlive(sim, one) for one in sim.followers]
    suffer(sim, old, "pause")
    sim.run(0.7)
    for one in streams:
        sim.spawn(one.renew())
    sim.run_until(lambda: sim.leader is not old, "the election")
    sim.run(0.2)
    assert all(one.responses for one in streams)


@pytest.mark.slow
@pytest.mark.parametrize("role", ["follower", "leader"])
def test_withdrawn_member_keeps_renewing_and_ends_its_watches(sim, role):
    member = sim.leader if role == "leader" else sim.followers[0]
    stream, watch = KeepAlive(sim, member), LeaderStream(sim, member, "Watch/Watch")
    stall(sim, [member])
    for _ in range(TTL_S + 2):
        renew(sim, stream)
        sim.run(1)
    new_watch = LeaderStream(sim, member, "Watch/Watch")
    renew(sim, KeepAlive(sim, member))
    assert watch.error is new_watch.error is NoLeaderError
    assert sim.call("Maintenance/Status", rpc.StatusRequest(), member).leader == 0
    request = rpc.LeaseTimeToLiveRequest(ID=stream.lease_id)
    assert sim.call("Lease/LeaseTimeToLive", request, member).TTL > 0


@pytest.mark.slow
def test_withdrawn_member_forwards_to_the_sender_of_the_highest_term(sim, forwarded):
    old, (member, new) = sim.leader, sim.followers
    stream, old_term = KeepAlive(sim, member), old.server.node.raw.term
    withdraw(sim, member)
    sim.call("Maintenance/MoveLeader", rpc.MoveLeaderRequest(targetID=sim.id_of(new)))
    sim.run(0.3)
    deliver(sim, MessageType.HEARTBEAT, old, member, old_term)
    renew(sim, stream)
    assert [*forwarded] == [(member, new)]
    assert member.server.node.raw.term == old_term


@pytest.mark.slow
def test_withdrawn_member_ends_and_refuses_streams_while_it_hears_no_heartbeats(sim):
    member = sim.followers[0]
    stream = KeepAlive(sim, member)
    withdraw(sim, member)
    sim.run(4)  # the other streams that require a leader have ended
    renew(sim, stream)
    sim.cut([sim.leader], [member])
    sim.run(2.3)
    refused = KeepAlive(sim, member)
    sim.run(0.01)
    assert stream.error is refused.error is NoLeaderError
    sim.heal()
    sim.run(1.5)
    renew(sim, KeepAlive(sim, member, stream.lease_id))


@pytest.mark.slow
def test_withdrawn_member_ends_a_stream_whose_renewal_tcp_cannot_deliver(sim):
    member = sim.followers[0]
    stream = KeepAlive(sim, member)
    withdraw(sim, member)
    renew(sim, stream)
    sim.cut([member], [sim.leader])
    sim.spawn(stream.renew())
    sim.run_until(lambda: stream.error, "the stream ends", sim.config.request_timeout_s - 1)
    assert stream.error is NoLeaderError
    assert member.server.api.has_lease_leader()


@pytest.mark.slow
def test_withdrawn_member_uses_the_permissions_and_tokens_that_it_has_applied(sim):
    member, ann = sim.followers[0], Client(sim, "ann", b"ann")
    own, foreign = sim.grant(TTL_S, [b"a"]), sim.grant(TTL_S, [b"b"])
    sim.call(*auth_request("RoleAdd", name=b"ann"))
    permission = {"permType": "READWRITE", "key": b"a"}
    sim.call(*auth_request("RoleGrantPermission", name=b"ann", perm=permission))
    for name in (b"root", b"ann"):
        sim.call(*auth_request("UserAdd", name=name, password=b"secret"))
        sim.call(*auth_request("UserGrantRole", user=name, role=name))
    sim.call(*auth_request("AuthEnable"))
    sim.wait(ann.log_in(member))
    fault = withdraw(sim, member)
    sim.wait(sim.client.log_in(sim.leader))
    sim.call(*auth_request("UserRevokeRole", name=b"ann", role=b"ann"))

    renew(sim, stream := KeepAlive(sim, member, own, ann.token))
    for token, error in ((ann.token, PermissionDeniedError), (sim.client.token, NoLeaderError)):
        refused = KeepAlive(sim, member, foreign, token)
        sim.wait(refused.renew())
        assert refused.error is error
        assert refused.sent <= 1

    fault.close()
    sim.settle()
    sim.wait(stream.renew())
    assert stream.error is PermissionDeniedError


def test_stalled_member_ignores_timeout_now(sim):
    before, member = leader_and_terms(sim), sim.followers[0]
    stall(sim, [member], 2)
    sim.run_until(lambda: member.server.node.is_stalled, "the stall is noticed")
    deliver(sim, MessageType.TIMEOUT_NOW, sim.leader, member, sim.leader.server.node.raw.term)
    sim.run(1.5)
    assert leader_and_terms(sim) == before


@with_settings(
    constants={
        "peer.api_client.CONNECTIONS_MAX": CONNECTIONS_MAX,
        "server.maintenance.lease_expiry.REVOKES_PER_ROUND_MAX": 1,
    }
)
def test_renewals_of_expired_leases_hold_up_no_live_one(sim):
    follower, lessor = sim.followers[0], sim.leader.server.state.lessor
    live, expiring = KeepAlive(sim, follower), [sim.grant(3) for _ in range(30)]
    late = [KeepAlive(sim, follower, lease_id) for lease_id in expiring[-2 * CONNECTIONS_MAX :]]
    sim.run(3.1)
    for one in late:
        sim.spawn(one.renew())
    sim.run(0.01)
    renew(sim, live)
    assert live.sent == 1
    sim.run_until(lambda: all(one.responses for one in late), "the late renewals")
    assert not any(one.responses[0].TTL or lessor.exists(one.lease_id) for one in late)
    assert any(map(lessor.exists, expiring)), "the others keep their rate limit"
