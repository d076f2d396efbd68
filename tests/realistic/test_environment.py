"""The realistic cluster is what it claims to be. Load can only make the times longer."""

import socket
import timeit
from collections.abc import Callable
from pathlib import Path

import pytest

from kvorum.proto.rpc_pb2 import MemberListRequest
from tests.support.calls import Calls
from tests.support.cluster import FSYNC_S, ROUND_TRIP_S, host_name, start_cluster
from tests.support.params import extended


@pytest.mark.parametrize("kind", ["kvorum", extended("stock3.6")])
def test_member_has_a_slow_disk_a_distance_a_name_and_dies_silently(kind: str) -> None:
    with start_cluster([kind], realistic=True) as cluster:
        assert cluster.hosts is not None
        (member,) = cluster.members
        assert cluster.hosts.run(lambda: socket.gethostbyname(host_name(0))) == member.host
        assert host_name(0) not in Path("/etc/hosts").read_text()

        with Calls(member.target) as calls:
            (listed,) = calls.member_list_call(MemberListRequest()).members
            assert all(host_name(0) in url for url in (*listed.peerURLs, *listed.clientURLs))
            assert shortest_s(lambda: calls.get(b"key", serializable=True)) >= ROUND_TRIP_S
            assert shortest_s(lambda: calls.put(b"key")) >= ROUND_TRIP_S + FSYNC_S
            cluster.disks[0].set_fsync_time(0.1)
            assert shortest_s(lambda: calls.put(b"key")) >= 0.1

        cluster.kill(0)
        with pytest.raises(TimeoutError):
            socket.create_connection((member.host, member.client_port), timeout=0.2)


def shortest_s(call: Callable[[], object]) -> float:
    return min(timeit.repeat(call, number=1, repeat=5))
