"""A Kvorum follower that pauses, or whose disk stalls, keeps its leases under a stock leader."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from queue import SimpleQueue
from urllib.request import urlopen

import pytest

from kvorum.errors import NoLeaderError
from kvorum.proto import rpc_pb2 as rpc
from tests.support import slow_disk
from tests.support.calls import Calls
from tests.support.cluster import Cluster
from tests.support.waiting import TIMEOUT_S, wait_until

LEADER, FOLLOWER = 0, 2
LEASES = 10
REPEATS = 12
TTL_S = 60
STALL_S = 3600


@pytest.fixture
def cluster(tmp_path) -> Iterator[Cluster]:
    if (reason := slow_disk.why_not()) is not None:
        pytest.skip(reason)
    with closing(Cluster(tmp_path, [])) as cluster:
        for kind in ("stock3.6", "stock3.6", "kvorum"):
            cluster.add_server(kind)
        cluster.disks.append(disk := slow_disk.SlowDisk(tmp_path / "fsync", 0))
        follower = cluster.members[FOLLOWER]
        follower.command = [*disk.command(), *follower.command]
        cluster.start()
        cluster.wait_healthy()
        cluster.move_leader(LEADER)
        yield cluster


def read_counter(cluster: Cluster, name: str) -> float:
    with urlopen(f"{cluster.endpoints[LEADER]}/metrics", timeout=TIMEOUT_S) as response:
        return float(
            response.read().decode().split(f"\netcd_debugging_{name}_total ")[1].split()[0]
        )


def test_keep_alive_stream_survives_a_pause_and_a_stalled_disk(cluster: Cluster) -> None:
    requests: SimpleQueue[rpc.LeaseKeepAliveRequest | None] = SimpleQueue()
    options = {"metadata": [("hasleader", "true")], "timeout": 2 * TIMEOUT_S}

    def send(repeats: int) -> None:
        for lease_id in lease_ids * repeats:
            requests.put(rpc.LeaseKeepAliveRequest(ID=lease_id))

    def receive(repeats: int) -> None:
        for lease_id in lease_ids * repeats:
            response = next(responses)
            assert (lease_id, TTL_S) == (response.ID, response.TTL)

    def has_watch_ended() -> bool:
        send(1)
        receive(1)
        return watch.done()

    with ExitStack() as stack:
        leader = stack.enter_context(Calls(cluster.targets[LEADER]))
        follower = stack.enter_context(Calls(cluster.targets[FOLLOWER]))
        stack.callback(requests.put, None)
        grant = rpc.LeaseGrantRequest(TTL=TTL_S)
        lease_ids = [leader.grant_call(grant, timeout=TIMEOUT_S).ID for _ in range(LEASES)]
        responses = follower.channel.stream_stream(
            "/etcdserverpb.Lease/LeaseKeepAlive",
            request_serializer=rpc.LeaseKeepAliveRequest.SerializeToString,
            response_deserializer=rpc.LeaseKeepAliveResponse.FromString,
        )(iter(requests.get, None), **options)
        watch = follower.watch_call(
            iter([rpc.WatchRequest(create_request={"key": b"w"})]), **options
        )
        assert next(watch).created
        assert not has_watch_ended()

        before = read_counter(cluster, "lease_renewed")
        cluster.pause(FOLLOWER)
        send(REPEATS)
        leader.grant_call(rpc.LeaseGrantRequest(TTL=2), timeout=TIMEOUT_S)  # nobody renews it
        wait_until(lambda: read_counter(cluster, "server_lease_expired"))
        cluster.resume(FOLLOWER)
        receive(REPEATS)
        assert LEASES <= read_counter(cluster, "lease_renewed") - before <= 3 * LEASES

        cluster.disks[0].set_fsync_time(STALL_S)
        leader.put_call(rpc.PutRequest(key=b"k"), timeout=TIMEOUT_S)
        wait_until(has_watch_ended, interval_s=0.5)
        assert watch.details() == NoLeaderError.text
        before = read_counter(cluster, "lease_renewed")
        send(1)
        receive(1)
        assert read_counter(cluster, "lease_renewed") - before == LEASES
