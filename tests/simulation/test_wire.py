"""The simulated TCP, and the real transport on it."""

import pytest

from kvorum.client import ConnectionLostError
from kvorum.client.calls import retry
from kvorum.errors import TooManyRequestsError
from kvorum.lease import Lessor
from kvorum.peer import msgapp
from kvorum.peer.peer import Remote
from kvorum.peer.stream_reader import StreamKind
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.raftpb import Message, MessageType
from tests.simulation.checks import holders, peers
from tests.simulation.clients.applications import Applications
from tests.simulation.clients.calls import Unanswered
from tests.simulation.clients.client import Client
from tests.simulation.settings import Settings
from tests.simulation.world.kernel import Violation
from tests.simulation.world.network import Impairment


def test_late_failure_of_a_post_leaves_a_connected_peer_active(sim):
    leader, follower = sim.leader, sim.followers[0]
    peer = leader.server.transport.peer(sim.id_of(follower))
    since_s, failures = peer.active_since, peer.failures
    sim.isolate(follower)
    heartbeat = Message(MessageType.HEARTBEAT, peer.id, sim.id_of(leader))
    leader.loop.call_soon(peer.pipeline.send, heartbeat)
    sim.run_until(lambda: peer.failures > failures, "the dial times out")
    sim.heal()
    sim.run(seconds=3)
    assert peer.active_since == since_s


def test_call_to_a_host_without_power_is_reset_after_its_restart(sim):
    member = sim.followers[0]
    stream = sim.wait(sim.client.open("Lease/LeaseKeepAlive", member))
    sim.crash(member)

    async def renew():
        stream.send(rpc.LeaseKeepAliveRequest(ID=1))
        with pytest.raises(Unanswered, match="connection closed"):
            await stream.receive()

    renewal = sim.spawn(renew())
    sim.run(seconds=4)
    assert not renewal.done()
    sim.restart(member)
    sim.run_until(renewal.done, "the reset", seconds=1.5)


def test_codec_that_changes_a_message_fails_the_check(sim, monkeypatch):
    sim.put(b"k")
    monkeypatch.setattr(msgapp, "Message", lambda *fields: Message(*fields[:-1], commit=0))
    with pytest.raises(Violation, match=r"transport: .* but reads"):
        sim.put(b"k")


@pytest.mark.slow
def test_lock_of_a_paused_program_passes_to_another(sim):
    applications = Applications(sim, count=2)
    sim.run_until(lambda: applications.holders.current, "a holder")
    paused = applications.holders.current[0].process
    paused.pauses += 1
    sim.run_until(lambda: sim.kernel.reached[holders.TAKEN_OVER], "another holder")
    paused.resume()
    sim.is_eventful = False
    applications.finish()
    assert sim.kernel.reached[holders.LOST_LOCK]


@pytest.mark.slow
def test_library_that_repeats_a_lost_write_fails_the_check(sim, monkeypatch):
    is_retryable = retry.Retry._is_retryable
    monkeypatch.setattr(
        retry.Retry,
        "_is_retryable",
        lambda self, error: isinstance(error, ConnectionLostError) or is_retryable(self, error),
    )
    Applications(sim, count=3)
    hosts = sim.client_hosts
    sim.network.impairments.append(Impairment(sim.machines, hosts, delay_s=0.1))

    def reset_connections():
        for socket in tuple(sim.network.sockets):
            if socket.host in hosts:
                socket.break_off()
        sim.run(seconds=0.5)

    with pytest.raises(Violation, match="applied twice"):
        sim.run_until(reset_connections, "a repeated write")


def test_request_cancelled_in_the_same_read_leaves_no_unheard_error(sim):
    """The event loop would print a traceback for it. Here, that fails the simulation."""
    member = sim.followers[0]
    sim.put(b"k", at=member)
    sim.isolate(member)
    member.process.pauses += 1
    sim.client.timeout_s = 0.01
    for method, request in {
        "KV/Compact": rpc.CompactionRequest(revision=2, physical=True),
        "KV/Range": rpc.RangeRequest(key=b"k"),
        "Cluster/MemberList": rpc.MemberListRequest(linearizable=True),
        "Maintenance/Alarm": rpc.AlarmRequest(),
        "Lease/LeaseRevoke": rpc.LeaseRevokeRequest(ID=1),
        "Lease/LeaseTimeToLive": rpc.LeaseTimeToLiveRequest(ID=1),
        "Auth/AuthStatus": rpc.AuthStatusRequest(),
    }.items():
        assert sim.wait(sim.client.attempt(method, request, member)) is None
    sim.run(seconds=0.01)
    member.process.resume()
    sim.run(seconds=10)
    assert not member.server.proposals.pending


SLOW_LINKS = Settings(
    network_latency_s=0.02,
    window_bytes=4_096,
    constants={"rpc.listener.WRITE_BUFFER_BYTES_MAX": 1_000},
)


@pytest.mark.slow
@pytest.mark.parametrize("sim", [SLOW_LINKS], indirect=True, ids=["100 kB/s"])
def test_stream_that_drains_slowly_is_not_closed(sim):
    followers, leader_id = sim.followers, sim.id_of(sim.leader)
    sim.put(b"k")
    put = rpc.PutRequest(key=b"k", value=bytes(900_000))
    sim.network.window_bytes = Settings.window_bytes  # for the client
    sim.spawn(Client(sim, "large").attempt("KV/Put", put, sim.leader))
    sim.run_until(lambda: sim.oracle.model.now.revision == 3, "the put commits", seconds=30)
    assert [one.server.transport.peer(leader_id).disconnects for one in followers] == [0, 0]


@pytest.mark.parametrize("sim", [SLOW_LINKS], indirect=True, ids=["100 kB/s"])
def test_stream_that_is_not_read_is_closed_after_the_write_timeout(sim):
    follower = sim.followers[0]
    writers = sim.leader.server.transport.peer(sim.id_of(follower))._writers
    follower.process.pauses += 1
    sim.call("KV/Put", rpc.PutRequest(key=b"k", value=bytes(10_000)))
    sim.run(seconds=4)
    assert StreamKind.MSGAPP in writers
    sim.run_until(lambda: StreamKind.MSGAPP not in writers, "the write timeout", seconds=5)


SMALL_BUFFERS = Settings(
    window_bytes=4_096,
    constants=SLOW_LINKS.constants | {"peer.options.PeerLimits.stream_bytes_max": 2_000},
)


@pytest.mark.parametrize("sim", [SMALL_BUFFERS], indirect=True, ids=["small buffers"])
def test_follower_catches_up_after_its_full_stream_has_dropped_appends(sim):
    follower = sim.followers[0]
    follower.process.pauses += 1
    for _ in range(10):
        sim.call("KV/Put", rpc.PutRequest(key=b"k%d" % sim.unique(), value=bytes(1_500)))
    assert sim.kernel.reached[peers.STREAM_FULL]
    follower.process.resume()
    value = sim.put(b"k")
    assert sim.get(b"k", at=follower) == value


def test_transport_that_keeps_an_old_url_fails_the_check(sim, monkeypatch):
    first, second = sim.followers
    sim.call(
        "Cluster/MemberUpdate",
        rpc.MemberUpdateRequest(ID=sim.id_of(first), peerURLs=first.urls[1:]),
    )
    sim.run(seconds=6)
    monkeypatch.setattr(Remote, "update", lambda *_: None)
    sim.call(
        "Cluster/MemberUpdate",
        rpc.MemberUpdateRequest(ID=sim.id_of(second), peerURLs=second.urls[1:]),
    )
    with pytest.raises(Violation, match="are not its members"):
        sim.run(seconds=6)


def test_forwarded_renewal_that_finds_the_leader_busy_is_repeated(sim, monkeypatch):
    """The leader logs no internal error for it, which would fail the simulation."""
    lease, renew, errors = sim.grant(ttl_s=60), Lessor.renew, [TooManyRequestsError()]

    def renew_unless_busy(lessor, lease_id):
        if errors:
            raise errors.pop()
        return renew(lessor, lease_id)

    monkeypatch.setattr(Lessor, "renew", renew_unless_busy)
    renewal = rpc.LeaseKeepAliveRequest(ID=lease)
    assert sim.call("Lease/LeaseKeepAlive", renewal, sim.followers[0]).TTL == 60
    assert not errors


def test_reader_that_is_stopped_as_its_stream_times_out_stays_stopped(sim):
    reader = sim.leader.server.transport.peers()[0]._readers[0]
    connection = reader._connection

    def time_out_and_stop():
        connection._received_s -= 60
        connection._end_if_silent(looked=True)
        reader.stop()

    sim.leader.loop.call_soon(time_out_and_stop)
    sim.run(0.01)
    assert reader._task.cancelled()
