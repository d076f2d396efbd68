"""The order in which a handshake thread serves clients that connect at once."""

import socket
import threading
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from kvorum.tls.handshakes import BEGIN_ONE_IN, Handshake, Handshakes, Secured
from tests.support.waiting import TIMEOUT_S, async_wait_until

COUNT = 3 * BEGIN_ONE_IN


async def test_burst_of_clients_completes_in_order_of_arrival() -> None:
    turns: list[int] = []
    all_connected = threading.Event()

    class TwoFlights(Handshake):
        """Its client responds at once: the socket always has data."""

        def advance(self) -> bool:
            all_connected.wait(TIMEOUT_S)
            turns.append(self.address)
            return turns.count(self.address) == 2

    thread, ended = Handshakes(), []
    with ExitStack() as sockets:
        for number in range(COUNT):
            ours, theirs = map(sockets.enter_context, socket.socketpair())
            theirs.send(b"hello")
            thread.begin(TwoFlights(ours, number, Secured(None), ended.append))
        all_connected.set()
        await async_wait_until(lambda: len(ended) == COUNT)
        await thread.stop()
    assert list(dict.fromkeys(turns)) == list(range(COUNT))
    in_progress = [2 * len(set(turns[:count])) - count for count in range(len(turns))]
    assert max(in_progress) <= 1 + COUNT // BEGIN_ONE_IN


def test_hello_of_a_client_that_has_left_costs_no_signature() -> None:
    server, (ours, theirs) = Mock(), socket.socketpair()
    with theirs:
        theirs.send(b"\x16\x03\x01\x00\x01\x01")
    with ours, pytest.raises(ConnectionError):
        Handshake(ours, "", Secured(server), print).advance()
    server.session.assert_not_called()


async def test_handshake_that_begins_at_its_deadline_is_completed() -> None:
    class LongQueued(Handshake):
        flights = 0

        def advance(self) -> bool:
            self.flights += 1
            return self.flights == 2

    class Busy(Handshakes):
        def _run_round(self, ready) -> None:
            if handshake in ready and not handshake.has_begun:
                handshake.until_s = 0
            super()._run_round(ready)

    ended, (ours, theirs) = [], socket.socketpair()
    with ours, theirs:
        theirs.send(b"hello")
        handshake, thread = LongQueued(ours, "", Secured(None), ended.append), Busy()
        thread.begin(handshake)
        await async_wait_until(lambda: ended)
        await thread.stop()
    assert (handshake.flights, handshake.error) == (2, None)
