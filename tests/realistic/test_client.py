"""The client library and the gRPC proxy, while all packets from and to one member are lost."""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import count
from time import monotonic

import pytest

from kvorum import Etcd
from kvorum.client import ClientOptions
from kvorum.errors import UnavailableError
from tests.support.cluster import Cluster
from tests.support.proxy_processes import start_proxy
from tests.support.waiting import wait_until

TIMEOUT_S = 3
OPTIONS = ClientOptions(dial_timeout_s=2 * TIMEOUT_S, timeout_s=TIMEOUT_S)
"""A call that waited for a dial to the lost member would time out, so nothing needs timing."""


def members_used(etcd: Etcd[str], calls_count: int) -> set[int]:
    """Write, and return the IDs of the members that responded."""
    responses = (etcd.call(lambda client: client.kv.put(b"k")) for _ in range(calls_count))
    return {response.header.member_id for response in responses}


def all_succeed(etcd: Etcd[str]) -> bool:
    with suppress(UnavailableError):
        return bool(members_used(etcd, 6))
    return False


def write_until(etcd: Etcd[str], is_done: Callable[[], bool]) -> int:
    """Write without a pause, so that `Etcd` uses its direct connections. Return how often."""
    for number in count(1):
        etcd.put("k", str(number))
        if is_done():
            break
    return number


@pytest.mark.extended
@pytest.mark.parametrize(
    ("is_proxied", "outage_s"),
    [
        (False, 4),
        pytest.param(False, 60, marks=pytest.mark.extended),
        pytest.param(True, 60, marks=pytest.mark.extended),
    ],
)
def test_no_call_fails_or_waits_once_a_lost_member_is_detected(
    cluster: Cluster, is_proxied: bool, outage_s: float
) -> None:
    def check() -> None:
        with ExitStack() as stack:
            endpoints = cluster.endpoints
            if is_proxied:
                flags = f"--endpoints={','.join(cluster.targets)}", "--dial-keepalive-timeout=3s"
                endpoints = [stack.enter_context(start_proxy("grpc-proxy", *flags)).target]
            etcd = stack.enter_context(Etcd(endpoints, options=OPTIONS))
            wait_until(lambda: len(members_used(etcd, 3)) == 3, "all members are in the rotation")
            lost = (cluster.wait_leader() + 1) % 3
            cluster.packets.unplug(lost)
            with pytest.raises(UnavailableError):
                members_used(etcd, 3)
            if is_proxied:  # its calls have no deadline of their own, so only a ping tells it
                wait_until(lambda: all_succeed(etcd), "the proxy detects the loss")
            end_s = monotonic() + outage_s
            print(write_until(etcd, lambda: monotonic() > end_s), "writes")
            with Etcd(cluster.endpoints[lost:] + cluster.endpoints[:lost], options=OPTIONS) as new:
                assert members_used(new, 6)
            cluster.packets.plug(lost)
            cluster.wait_healthy(lost)
            wait_until(lambda: len(members_used(etcd, 3)) == 3, "the member is used again")

    cluster.hosts.run(check)
