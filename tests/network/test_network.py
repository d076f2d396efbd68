"""The network of the tests itself, with real packets between real namespaces."""

import math
import os
import socket
import threading
import time
from collections.abc import Iterator

import pytest

from tests.support.network.namespace import Namespace, why_not
from tests.support.network.network import Network, start_network
from tests.support.programs import run_program
from tests.support.waiting import wait_until

COUNT = 1000
BURST = 50
"""Sent before what they are is received: the sockets hold that many."""
WAIT_S = 10.0
LONGER_THAN_SENDING_S = 1.5


@pytest.fixture
def network() -> Iterator[Network]:
    """One per test: the kernel retransmits for closed sockets, and the router would count that."""
    if (reason := why_not()) is not None:
        pytest.skip(reason)
    with start_network(2, seed=1) as network:
        yield network


class Ends:
    """A UDP socket on each node and on the host."""

    def __init__(self, network: Network) -> None:
        self.network = network
        self.sockets = [network.socket(node, socket.SOCK_DGRAM) for node in range(3)]
        for node, one in enumerate(self.sockets):
            one.bind((network.address(node), 0))
            one.settimeout(WAIT_S)

    def __enter__(self) -> Ends:
        return self

    def __exit__(self, *_: object) -> None:
        for one in self.sockets:
            one.close()

    def send(self, source: int, target: int, payload: bytes = b"x") -> None:
        self.sockets[source].sendto(payload, self.sockets[target].getsockname())

    def receive(self, target: int) -> bytes:
        return self.sockets[target].recv(2000)

    def wait_counted(self, source: int, target: int, count: int) -> None:
        """Wait until the router has delivered or dropped `count` packets of the link."""

        def handled() -> int:
            counts = self.network.counts()[source, target]
            return counts.delivered + counts.lost + counts.blocked + counts.overflowed

        wait_until(lambda: handled() >= count)


@pytest.mark.parametrize(("source", "target"), [(0, 1), (1, 0), (2, 0), (1, 2)])
def test_packet_is_delivered(network: Network, source: int, target: int) -> None:
    with Ends(network) as ends:
        ends.send(source, target, b"hello")
        assert ends.receive(target) == b"hello"
        assert ends.sockets[source].getsockname()[0] == network.address(source)


def test_tcp_transfer_is_intact(network: Network) -> None:
    data = os.urandom(2 << 20)
    network.change(network.pairs(), loss=0.01, jitter_s=0.002)
    with network.socket(0) as listener, network.socket(1) as client:
        listener.settimeout(WAIT_S)
        client.settimeout(WAIT_S)
        listener.bind((network.address(0), 0))
        listener.listen()
        client.connect(listener.getsockname())
        with listener.accept()[0] as server:
            server.settimeout(WAIT_S)
            sender = threading.Thread(target=client.sendall, args=(data,))
            sender.start()
            received = bytearray()
            while len(received) < len(data):
                received += server.recv(1 << 16)
            sender.join()
    assert received == data
    assert network.counts()[1, 0].lost > 0


def test_loss_affects_only_the_chosen_direction(network: Network) -> None:
    network.lose([(0, 1)], 0.1)
    with Ends(network) as ends:
        for sent in range(BURST, COUNT + 1, BURST):
            for _ in range(BURST):
                ends.send(0, 1)
                ends.send(1, 0)
            for link in ((0, 1), (1, 0)):
                ends.wait_counted(*link, sent)
    after = network.counts()
    assert abs(after[0, 1].lost - COUNT / 10) < 4 * math.sqrt(COUNT * 0.1 * 0.9)
    assert after[1, 0].lost == 0


def test_delay_keeps_packet_order(network: Network) -> None:
    network.delay([(0, 1)], 0.2, 0.2)
    with Ends(network) as ends:
        began = time.monotonic()
        for number in range(BURST):
            ends.send(0, 1, b"%d" % number)
        received = [ends.receive(1) for _ in range(BURST)]
        assert time.monotonic() - began >= 0.2
        assert received == [b"%d" % number for number in range(BURST)]


def test_delay_spares_the_reverse_direction(network: Network) -> None:
    network.delay([(0, 1)], 10 * WAIT_S, 10 * WAIT_S)
    with Ends(network) as ends:
        ends.send(0, 1)
        ends.send(1, 0, b"not delayed")
        assert ends.receive(0) == b"not delayed"
        assert network.counts()[0, 1].delivered == 0


def test_jitter_reorders_without_loss(network: Network) -> None:
    network.delay([(0, 1)], 0.0, 0.1)
    with Ends(network) as ends:
        sent = [b"%d" % number for number in range(BURST)]
        for payload in sent:
            ends.send(0, 1, payload)
        received = [ends.receive(1) for _ in sent]
    assert received != sent
    assert {*received} == {*sent}


def test_one_way_partition_can_be_healed(network: Network) -> None:
    with Ends(network) as ends:
        network.cut([0], [1], both_ways=False)
        ends.send(0, 1, b"not heard")
        ends.send(1, 0, b"heard")
        assert ends.receive(0) == b"heard"
        ends.wait_counted(0, 1, 1)
        network.heal()
        ends.send(0, 1, b"heard again")
        assert ends.receive(1) == b"heard again"


def test_partition_spares_clients(network: Network) -> None:
    with Ends(network) as ends:
        network.cut([0], [1])
        ends.send(0, 1)
        ends.send(1, 0)
        for node in (0, 1):
            ends.send(network.host, node, b"request")
            assert ends.receive(node) == b"request"
            ends.send(node, network.host, b"answer")
            assert ends.receive(network.host) == b"answer"


def test_full_queue_drops_packets(network: Network) -> None:
    network.change([(0, 1)], delay_s=LONGER_THAN_SENDING_S, queue_packets_max=5)
    with Ends(network) as ends:
        for number in range(8):
            ends.send(0, 1, b"%d" % number)
        received = [ends.receive(1) for _ in range(5)]
    assert received == [b"0", b"1", b"2", b"3", b"4"]
    assert network.counts()[0, 1].overflowed == 3


def test_namespace_has_only_its_own_addresses(network: Network) -> None:
    done = run_program(*network.command(0), "cat", "/proc/net/fib_trie", check=True)
    assert network.address(0) in done.stdout
    assert network.address(network.host) not in done.stdout


def test_close_removes_namespaces_and_devices() -> None:
    if (reason := why_not()) is not None:
        pytest.skip(reason)
    with start_network(1) as network:
        address = network.address(network.host)
        assert address in addresses()
    assert address not in addresses()


def addresses() -> str:
    with open("/proc/net/fib_trie") as table:
        return table.read()


def test_namespace_run_leaves_caller_in_its_namespace() -> None:
    if (reason := why_not()) is not None:
        pytest.skip(reason)
    here = os.stat("/proc/self/ns/net").st_ino
    namespace = Namespace()
    try:
        there = namespace.run(lambda: os.stat("/proc/thread-self/ns/net").st_ino)
    finally:
        namespace.close()
    assert there != here
    assert os.stat("/proc/self/ns/net").st_ino == os.stat("/proc/thread-self/ns/net").st_ino == here
