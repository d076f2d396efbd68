"""The admission window on real sockets, with clocks that only the test advances."""

import asyncio
import math
import socket
import time
from functools import partial
from random import Random
from unittest.mock import Mock

import pytest

from kvorum.config.config import Config
from kvorum.rpc import acceptor, admission
from kvorum.rpc.acceptor import Acceptor
from kvorum.rpc.admission import (
    CPU_S_PER_CLIENT,
    CYCLE_S,
    NEW_CLIENTS_MAX,
    NEW_CPU_S,
    OVERDUE_S,
    WAIT_S_MAX,
    WINDOW_MAX,
    WINDOW_MIN,
)
from kvorum.rpc.intake import QueuedInput
from kvorum.rpc.listener import Listener, bind
from kvorum.server.scheduling.time_budget import Background, call_in_turn, has_steps_of
from kvorum.tls.handshakes import HANDSHAKE, Secured
from tests.support.seeds import seeds
from tests.support.server.fakes import recording_log
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.rpc.test_acceptor import Client, answer

CONNECTIONS_MAX = 250
only_tls = pytest.mark.parametrize("member", ["tls"], indirect=True)


class Member:
    """A listener whose clients all have long work, until the test says otherwise."""

    now_s = cpu_s = 0.0
    is_behind = True
    executed = 0

    async def start(self, has_tls):
        self.port, self.sockets = bind("127.0.0.1", 0), []
        log, self.events = recording_log()
        self.acceptor = Acceptor(
            log, CONNECTIONS_MAX, has_long_work=lambda owner: self.is_behind or has_steps_of(owner)
        )
        secured = {self.port: Secured(None, allows_plain=True)} if has_tls else {}
        self.listener = Listener(
            [self.port],
            self.answer,
            None,
            config=Config(),
            acceptor=self.acceptor,
            secured=secured,
            log=log,
        )
        await self.listener.start()

    async def answer(self, request):
        self.executed += 1
        return await answer(request)

    def keep_busy(self, schedule):
        """Fill all of the loop's time, with steps that are queued through `schedule`."""

        def step():
            until_s = time.monotonic() + 0.001
            while time.monotonic() < until_s:
                pass
            if self.port.fileno() >= 0:
                schedule(step)

        schedule(step)

    def ask(self, count):
        clients = [Client(self.port) for _ in range(count)]
        self.sockets += [client.socket for client in clients]
        return clients

    def stall(self, count, sent=b""):
        for _ in range(count):
            self.sockets.append(socket.create_connection(self.port.getsockname()))
            self.sockets[-1].sendall(sent)
            self.sockets[-1].setblocking(False)
        return self.sockets[-count:]

    async def queue(self, count):
        """Return the clients that fill the first window, and `count` that wait behind them."""
        admitted, waiting = self.ask(WINDOW_MIN), self.ask(count)
        await all_answered(admitted)
        await async_wait_until(lambda: self.acceptor.waiting_count == count)
        return admitted, waiting


@pytest.fixture(params=["plaintext", "tls"])
async def member(request, monkeypatch):
    member = Member()
    monkeypatch.setattr(admission, "monotonic_s", lambda: member.now_s)
    monkeypatch.setattr(admission, "cpu_s", lambda: member.cpu_s)
    await member.start(request.param == "tls")
    yield member
    if member.port.fileno() >= 0:
        await member.listener.stop()
    for client in member.sockets:
        client.close()


@pytest.fixture
def polls(monkeypatch):
    """Return a function that waits until the window has been polled three more times."""
    times, poll = [], admission.AdmissionWindow._poll

    def counted(window, since_s):
        times.append(since_s)
        poll(window, since_s)

    async def wait():
        times.clear()
        await async_wait_until(lambda: len(times) >= 3)

    monkeypatch.setattr(admission.AdmissionWindow, "_poll", counted)
    return wait


async def all_answered(clients):
    for client in clients:
        assert await client.is_answered()


async def is_closed(client):
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return not await asyncio.get_running_loop().sock_recv(client, 1)
    except ConnectionResetError:
        return True


async def test_crowd_waits_until_the_member_has_caught_up(member):
    _, waiting = await member.queue(40)
    assert not any(client.has_answer() for client in waiting)
    member.is_behind = False
    await all_answered(waiting)


@pytest.mark.parametrize("work", ["old client", "small requests", *Background])
async def test_work_for_others_does_not_keep_the_window_shut(member, work):
    member.is_behind = False
    await all_answered(member.ask(1))
    (old,) = member.listener.connections
    member.cpu_s += NEW_CPU_S + 0.1
    if work == "small requests":
        member.keep_busy(asyncio.get_running_loop().call_soon)
    else:
        member.keep_busy(partial(call_in_turn, owner=old.owner if work == "old client" else work))
    await all_answered(member.ask(3 * WINDOW_MIN + 20))


async def test_each_busy_new_client_holds_the_window_for_its_own_cpu_time(member, polls):
    _, waiting = await member.queue(40)
    for connection in list(member.listener.connections)[:2]:
        member.keep_busy(partial(call_in_turn, owner=connection.owner))
    member.is_behind = False
    member.cpu_s += 1.5 * CPU_S_PER_CLIENT
    await polls()
    assert member.acceptor.waiting_count == len(waiting)
    member.cpu_s += CPU_S_PER_CLIENT
    await all_answered(waiting[-2 * WINDOW_MIN :])


@pytest.mark.parametrize("where", ["read", "queued"])
async def test_input_of_a_new_client_keeps_the_window_shut(member, polls, where):
    _, waiting = await member.queue(1)
    connection = next(iter(member.listener.connections))
    queued = connection._queued = QueuedInput()
    if where == "read":
        connection._received_s = math.inf
    else:
        member.listener.intake.put(queued, b"request", 0.0)
    member.is_behind = False
    await polls()
    assert member.acceptor.waiting_count == 1
    connection._received_s = 0.0
    member.listener.intake.discard(queued)
    await all_answered(waiting)


async def test_input_of_a_client_that_does_not_read_keeps_nobody_waiting(member):
    _, waiting = await member.queue(1)
    connection = next(iter(member.listener.connections))
    connection.pause_writing()
    queued = connection._queued = QueuedInput()
    member.listener.intake.put(queued, b"request", 0.0)
    member.is_behind = False
    await all_answered(waiting)


async def test_poll_looks_at_a_bounded_number_of_clients(monkeypatch):
    for clock in ("monotonic_s", "cpu_s"):
        monkeypatch.setattr(admission, clock, lambda: 0.0)
    has_long_work = Mock(return_value=False)
    window = admission.AdmissionWindow(lambda: iter(()), has_long_work, lambda _: True, Mock())
    for _ in range(NEW_CLIENTS_MAX + 10):
        window.on_connected(Mock(has_input=lambda _: False))
    for _ in range(WINDOW_MIN + 1):
        window.add(admission.NewClient(None, None, None))
    assert (len(window), has_long_work.call_count) == (0, NEW_CLIENTS_MAX)


async def test_member_that_stays_behind_admits_the_newest(member):
    _, waiting = await member.queue(3 * WINDOW_MIN)
    while waiting:
        member.now_s += OVERDUE_S + 0.1
        await all_answered([waiting.pop() for _ in range(WINDOW_MIN)])
        assert member.acceptor.waiting_count == len(waiting)


async def test_window_grows_on_a_fast_member_and_shrinks_on_a_slow_one(member):
    await member.queue(240)
    sizes = []
    for took_s in (0, 0, 0, 0, 0, 2 * CYCLE_S, 20 * CYCLE_S):
        before = member.acceptor.waiting_count
        member.now_s += took_s
        member.cpu_s += (WINDOW_MAX + 1) * CPU_S_PER_CLIENT
        await async_wait_until(lambda count=before: member.acceptor.waiting_count < count)
        sizes.append(before - member.acceptor.waiting_count)
    assert sizes == [8, 16, 32, WINDOW_MAX, WINDOW_MAX, 32, WINDOW_MIN]


async def test_client_that_connects_for_each_request_never_waits(member):
    for _ in range(5 * WINDOW_MIN):
        (client,) = member.ask(1)
        assert await client.is_answered()
        client.socket.close()


async def test_clients_of_earlier_windows_pass_their_places_on(member):
    first, waiting = await member.queue(3 * WINDOW_MIN)
    member.now_s += OVERDUE_S + 0.1
    await all_answered(waiting[-WINDOW_MIN:])
    for client in first:
        client.socket.close()
    await all_answered(waiting[:WINDOW_MIN])


async def test_tcp_probes_of_a_load_balancer_use_up_no_window(member):
    for probe in member.stall(5 * WINDOW_MIN):
        probe.close()
    await all_answered(member.ask(WINDOW_MIN))


async def test_clients_that_reconnect_at_once_starve_no_waiting_one(member):
    admitted, waiting = await member.queue(10)
    for seed in seeds(20):
        admitted.pop(Random(seed).randrange(WINDOW_MIN)).socket.close()
        waiting += member.ask(1)
        admitted.append(waiting.pop(0))
        assert await admitted[-1].is_answered()


async def test_silent_clients_take_no_place_and_queue_when_they_speak(member):
    silent = member.stall(20)
    await all_answered(member.ask(WINDOW_MIN))
    for client in silent:
        client.sendall(b"GET")
    await async_wait_until(lambda: member.acceptor.waiting_count == len(silent))


async def test_stalled_clients_do_not_keep_the_window_shut(member, monkeypatch):
    monkeypatch.setattr(acceptor, "HANDSHAKES_MAX", 8)
    _, waiting = await member.queue(1)
    member.stall(20, bytes([HANDSHAKE]))
    await async_wait_until(lambda: member.acceptor.waiting_count == 21)
    member.is_behind = False
    await all_answered(waiting)
    assert len(member.acceptor._handshakes) <= 8


async def test_waiting_clients_count_against_the_limit_and_time_out(member):
    _, waiting = await member.queue(CONNECTIONS_MAX - WINDOW_MIN)
    beyond = member.ask(1)
    await async_wait_until(lambda: member.events.messages)
    assert "connection limit reached" in member.events.messages[0]
    assert member.events.fields_of(member.events.messages[0])["connections"] == CONNECTIONS_MAX
    member.now_s += WAIT_S_MAX + 1
    for client in waiting:
        assert await is_closed(client.socket)
    await all_answered(beyond)


@only_tls
async def test_silent_client_makes_room_at_the_limit(member):
    silent = member.stall(CONNECTIONS_MAX)
    await all_answered(member.ask(1))
    assert await is_closed(silent[0])


async def test_silent_client_times_out(member, monkeypatch):
    monkeypatch.setattr(acceptor, "HANDSHAKE_S_MAX", 0.01)
    monkeypatch.setattr(acceptor, "PREFACE_S_MAX", 0.01)
    assert await is_closed(*member.stall(1))


async def test_stop_closes_the_silent_and_the_waiting(member):
    silent = member.stall(3)
    _, waiting = await member.queue(3)
    await member.listener.stop()
    for client in (*silent, *(one.socket for one in waiting)):
        assert await is_closed(client)


@pytest.mark.parametrize("is_newest", [True, False], ids=["next window", "passed place"])
async def test_request_of_a_client_that_gave_up_waiting_is_not_executed(member, is_newest):
    admitted, waiting = await member.queue(3 * WINDOW_MIN)
    staying = waiting.pop(0 if is_newest else -1)
    for client in waiting:
        client.socket.close()
    if is_newest:
        member.now_s += OVERDUE_S + 0.1
    else:
        member.now_s += OVERDUE_S - 0.1
        admitted[0].socket.close()
    assert await staying.is_answered()
    assert member.executed == WINDOW_MIN + 1


async def test_client_that_closes_its_side_after_the_request_is_served_after_a_short_wait(member):
    _, waiting = await member.queue(3)
    for client in waiting:
        client.socket.shutdown(socket.SHUT_WR)
    member.is_behind = False
    await all_answered(waiting)
