"""Bursts of requests, on a clock that advances by a fixed amount for each slice of input."""

import asyncio
from collections import Counter
from random import Random

import pytest

from kvorum.http2.frames import PREFACE
from kvorum.proto.rpc_pb2 import RangeRequest
from kvorum.rpc import intake
from kvorum.rpc import listener as module
from kvorum.rpc.grpc import calls, unary
from kvorum.rpc.intake import INTAKE_S
from tests.support.rpc.peer import (
    DATA,
    ECHO,
    HEADERS,
    LATER,
    SETTINGS,
    STREAM,
    grpc_frame,
    http2_frame,
)
from tests.support.seeds import seeds
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.rpc.test_listener import greet, serving

pytestmark = pytest.mark.pure

SLICE_BYTES, SLICES = 200, 2


@pytest.fixture(autouse=True)
def slow_member(monkeypatch):
    monkeypatch.setattr(module, "SLICE_BYTES", SLICE_BYTES)
    monkeypatch.setattr(intake, "SLICE_BYTES", SLICE_BYTES)
    times_s = [0.0]

    def advance():
        times_s[0] += 0.6 * INTAKE_S
        return times_s[0]

    monkeypatch.setattr(module, "monotonic_s", advance)
    for reader in (calls, unary):
        monkeypatch.setattr(reader, "monotonic_s", lambda: times_s[0])


async def test_burst_is_spread_over_iterations_and_holds_up_no_other_connection():
    async with serving() as (methods, _, connect), asyncio.timeout(TIMEOUT_S):
        flood, other = await greet(connect), await greet(connect)
        requests = [flood.raw.request(2 * number + 1, LATER) for number in range(1000)]
        flood.send(b"".join(requests))
        other.send(other.raw.request(1, ECHO, bytes(3 * SLICE_BYTES)))
        await other.read_until(DATA)
        assert len(methods.futures) < len(requests) / 2
        while (before := len(methods.futures)) < len(requests):
            await asyncio.sleep(0)
            assert len(methods.futures) - before <= SLICES * SLICE_BYTES / len(requests[-1]) + 1
        flood.writer.transport.abort()


async def test_every_request_of_random_bursts_is_answered_in_order():
    async def run(client, rng):
        for streams in (range(1, 40, 2), range(41, 80, 2)):
            keys = {stream: rng.randbytes(rng.choice((1, 100, 1000))) for stream in streams}
            data = b"".join(client.raw.request(stream, ECHO, key) for stream, key in keys.items())
            while data:
                size = rng.choice((5, 150, 5000))
                client.send(data[:size])
                data = data[size:]
                await asyncio.sleep(0)
            if rng.random() < 0.2:
                client.writer.transport.abort()
                return
            for stream, key in keys.items():
                assert (await client.read_until(DATA))[2:] == (stream, grpc_frame(key))

    for seed in seeds(5):
        async with serving() as (_, _, connect):
            clients = [await greet(connect) for _ in range(4)]
            await asyncio.gather(*(run(one, Random(seed * 4 + n)) for n, one in enumerate(clients)))


def burst(client, count):
    client.send(b"".join(client.raw.request(2 * number + 1, LATER) for number in range(count)))


async def test_light_client_does_not_wait_for_a_round_of_busy_ones():
    async with serving() as (methods, _, connect), asyncio.timeout(TIMEOUT_S):
        light, *busy = [await greet(connect) for _ in range(61)]
        for client in busy:
            burst(client, 100)
        for stream in range(1, 10, 2):
            before, request = len(methods.futures), light.raw.request(stream, ECHO, bytes(80))
            light.send(request)
            await light.read_until(DATA)
            assert len(methods.futures) - before < 2 * len(busy)  # a round has 6 of each


async def test_flood_that_begins_with_small_requests_does_not_pass_for_light():
    def send(queued, size):
        def take_turn():
            shared.take(queued)
            shared.charge(INTAKE_S)
            served.append(queued)

        shared.put(queued, bytes(size), 1)
        shared.request_turn(queued, take_turn)

    shared, served = intake.Intake(reads_ahead=True), []
    light, *flood = [intake.QueuedInput() for _ in range(101)]
    for size in (10, 100):
        for queued in flood:
            send(queued, size)
    send(light, 20)
    await async_wait_until(lambda: len(served) == 101)
    assert served == [light, *flood]


def keep_saturated(shared, turns):
    """Use up the time of every iteration, and record each in `turns`. Returns the input."""

    def take_turn():
        turns.append(None)
        shared.charge(INTAKE_S)
        shared.request_turn(queued, take_turn)

    queued = intake.QueuedInput()
    shared.put(queued, bytes(8192), 1)
    take_turn()
    return queued


async def test_request_that_has_begun_takes_several_steps_for_each_turn_of_a_flood():
    shared, turns = intake.Intake(reads_ahead=True), []
    flood = keep_saturated(shared, turns)
    for seed in seeds(20):
        before, steps = len(turns), Random(seed).randint(1, 30)
        for _ in range(steps):
            await asyncio.sleep(0)
        assert steps // 5 <= len(turns) - before <= steps // 5 + 1
    shared.discard(flood)


async def test_few_light_clients_are_served_in_every_iteration_beside_a_flood():
    def send(shared, size, served):
        queued = intake.QueuedInput()
        shared.put(queued, bytes(size), 1)
        shared.request_turn(queued, lambda: served.append(shared.take(queued)))

    for seed in seeds(20):
        shared, served, rng = intake.Intake(reads_ahead=True), [], Random(seed)
        flood = keep_saturated(shared, [])
        for _ in range(rng.randrange(4)):
            await asyncio.sleep(0)
        for _ in range(100):
            send(shared, rng.randint(20, 100), served)
        await asyncio.sleep(0)
        assert 4 <= len(served) <= 8
        shared.discard(flood)


async def test_no_iteration_is_short_while_time_is_left():
    shared = intake.Intake(reads_ahead=True)
    for _ in range(10):
        shared.charge(0.6 * INTAKE_S)
        assert shared.has_time
        await asyncio.sleep(0)


async def test_busy_connection_makes_progress_beside_endless_light_ones():
    def keep_sending(kind, size):
        def take_turn():
            taken[kind] += sum(len(data) for data, _ in shared.take(queued))
            shared.charge(INTAKE_S / 10)
            if taken.total() < 100 * SLICE_BYTES:
                shared.put(queued, bytes(size), 1)
                shared.request_turn(queued, take_turn)

        queued = intake.QueuedInput()
        take_turn()

    for seed in seeds(5):
        shared, taken, rng = intake.Intake(reads_ahead=True), Counter(), Random(seed)
        keep_sending("busy", 2 * SLICE_BYTES)
        for _ in range(10):
            keep_sending("light", rng.randint(1, 20))
        await async_wait_until(lambda done=shared: not done._by_age)
        assert taken["busy"] > taken.total() / 5


@pytest.mark.parametrize("path", [ECHO, STREAM])
@pytest.mark.parametrize(("grpc_timeout", "is_executed"), [("50m", False), ("1H", True)])
async def test_deadline_counts_from_the_arrival(path, grpc_timeout, is_executed):
    async with serving() as (_, _, connect):
        client = await greet(connect)
        earlier = b"".join(client.raw.request(stream, LATER) for stream in range(1, 999, 2))
        message = grpc_frame(RangeRequest(key=b"k").SerializeToString())
        headers = client.raw.open(999, path, grpc_timeout=grpc_timeout)
        client.send(earlier + headers + http2_frame(DATA, 1, 999, message))
        *_, block = await client.read_until(HEADERS)
        assert (b"deadline exceeded" not in block) == is_executed


async def test_connections_read_ahead_in_rotation_and_within_one_bound(monkeypatch):
    class Transport(asyncio.Transport):
        is_reading = True
        write = set_write_buffer_limits = lambda *_, **__: None

        def is_closing(self):
            return False

        def pause_reading(self):
            self.is_reading = False

        def resume_reading(self):
            self.is_reading = True

    async def read_all(pairs):
        for protocol, transport in pairs:
            if transport.is_reading:
                protocol.data_received(ignored)
        await asyncio.sleep(0)
        assert sum(transport.is_reading for _, transport in pairs) <= 2

    monkeypatch.setattr(intake, "READ_AHEADS_MAX", 1)
    monkeypatch.setattr(intake, "READ_AHEAD_BYTES_MAX", 20_000)
    ignored = http2_frame(0xEE, 0, 0, bytes(991))
    for seed in seeds(3):
        async with serving() as (_, listener, _):
            rng, pairs = Random(seed), [(listener.connect(), Transport()) for _ in range(5)]
            for protocol, transport in pairs:
                protocol.connection_made(transport)
                protocol.data_received(PREFACE + http2_frame(SETTINGS, 0, 0) + ignored)
            while not listener.intake.is_full:
                await read_all(pairs)
            for _, transport in pairs:
                transport.resume_reading()  # as uvloop does after a TLS handshake
            for _ in range(50):
                await read_all(pairs)
                assert listener.intake.held_bytes < 20_000 + 4 * len(ignored) * len(pairs)
            pairs.pop(rng.randrange(5))[0].connection_lost(None)
            await async_wait_until(lambda shared=listener.intake: shared.held_bytes == 0)
            for protocol, transport in pairs:
                assert transport.is_reading
                protocol.connection_lost(None)
