"""A LeaseKeepAlive stream: one response for each request, in order."""

import asyncio
import random

from kvorum.errors import NoLeaderError
from kvorum.proto.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from kvorum.rpc.grpc.frames import HEAD_BYTES
from kvorum.rpc.services.lease import RUNNING_MAX, KeepAlives
from kvorum.server.interfaces.coroutines import Deferred
from tests.support.seeds import seeds
from tests.support.waiting import async_wait_until


class Stream:
    """The server and the call. A lease's TTL is its ID, and the test ends each slow renewal."""

    def __init__(self, is_slow):
        self.is_slow = is_slow
        self.arrived, self.responses, self.running, self.status = [], [], [], []
        self.handler = KeepAlives(self, self)

    def request(self, lease_id):
        self.handler.message(LeaseKeepAliveRequest(ID=lease_id))

    def header(self):
        return b""

    def lease_renew(self, lease_id):
        self.arrived.append(lease_id)
        return Deferred(lambda: self._slowly(lease_id)) if self.is_slow() else lease_id

    async def _slowly(self, lease_id):
        self.running.append(asyncio.get_running_loop().create_future())
        await self.running[-1]
        return lease_id

    def send(self, frames):
        response = LeaseKeepAliveResponse.FromString(frames[HEAD_BYTES:])
        assert response.TTL == response.ID
        self.responses.append(response.ID)

    def finish(self, error=None):
        self.status.append(error)
        self.handler.closed()


async def test_each_request_is_passed_on_at_once_and_answered_in_order():
    for seed in seeds(30):
        rng = random.Random(seed)
        slow_share, leases = rng.choice((0.1, 0.9, 1)), rng.choice((1, 5, 100))
        stream = Stream(lambda rng=rng, share=slow_share: rng.random() < share)
        requests = [rng.randint(1, leases) for _ in range(150)]
        sent = 0
        while not stream.status:
            if sent < len(requests) and rng.random() < 0.8:
                stream.request(requests[sent])
                sent += 1
                assert stream.arrived == requests[:sent]
                if sent == len(requests):
                    stream.handler.half_closed()
            elif stream.running:
                stream.running.pop(rng.randrange(len(stream.running))).set_result(None)
            await asyncio.sleep(0)
            assert len(stream.running) <= RUNNING_MAX
        assert (stream.responses, stream.status) == (requests, [None])


async def test_renewal_that_hangs_holds_up_no_other():
    stream = Stream(lambda: True)
    for lease_id in range(1, 5 * RUNNING_MAX + 1):
        stream.request(lease_id)
    for _ in range(5 * RUNNING_MAX - 1):
        await async_wait_until(lambda: len(stream.running) > 1)
        stream.running.pop().set_result(None)
    assert not stream.responses
    stream.running.pop().set_result(None)
    await async_wait_until(lambda: len(stream.responses) == 5 * RUNNING_MAX)


async def test_failed_renewal_ends_the_call_and_cancels_the_others():
    stream, error = Stream(lambda: True), NoLeaderError()
    for lease_id in range(1, 3 * RUNNING_MAX):
        stream.request(lease_id)
    await async_wait_until(lambda: len(stream.running) == RUNNING_MAX)
    stream.running.pop().set_exception(error)
    await async_wait_until(lambda: all(future.cancelled() for future in stream.running))
    assert (stream.responses, stream.status) == ([], [error])


class StampedStream(Stream):
    """Every renewal is slow. Its TTL is the number of requests that had arrived at its start."""

    def __init__(self):
        super().__init__(lambda: True)
        self.started = []

    async def _slowly(self, lease_id):
        stamp, end = len(self.arrived), asyncio.Event()
        self.started.append((lease_id, stamp))
        self.running.append((lease_id, end))
        await end.wait()
        return stamp

    def send(self, frames):
        response = LeaseKeepAliveResponse.FromString(frames[HEAD_BYTES:])
        self.responses.append((response.ID, response.TTL))

    def waiting_leases(self):
        stamps = dict(self.started)
        return {one for index, one in enumerate(self.arrived) if stamps.get(one, 0) <= index}


async def run_iterations(count):
    for _ in range(count):
        await asyncio.sleep(0)


async def test_repeats_share_the_next_renewal_of_their_lease_and_delay_no_other():
    for seed in seeds(15):
        rng, stream = random.Random(seed), StampedStream()
        leases, request_share = rng.choice((1, 4, 2 * RUNNING_MAX)), rng.choice((0.5, 0.9))
        while len(stream.responses) < 80:
            if len(stream.arrived) < 80 and rng.random() < request_share:
                stream.request(rng.randint(1, leases))
            elif stream.running:
                stream.running.pop(rng.randrange(len(stream.running)))[1].set()
            await run_iterations(iterations := rng.randint(0, 4))
            running = dict(stream.running)
            assert len(running) == len(stream.running) <= RUNNING_MAX
            if iterations == 4 and len(running) < RUNNING_MAX:
                assert stream.waiting_leases() <= running.keys()
        assert stream.responses == [
            next((one, stamp) for one, stamp in stream.started if one == lease_id and stamp > index)
            for index, lease_id in enumerate(stream.arrived)
        ]
        assert sorted(stream.started) == sorted(set(stream.responses))


async def test_renewals_that_end_together_finish_a_half_closed_call_once():
    stream = Stream(lambda: True)
    stream.request(1)
    stream.request(2)
    stream.handler.half_closed()
    for renewal in await async_wait_until(lambda: stream.running):
        renewal.set_result(None)
    assert await async_wait_until(lambda: stream.status) == [None]


async def test_header_is_taken_before_the_renewal():
    def send(frames):
        revisions.append(LeaseKeepAliveResponse.FromString(frames[HEAD_BYTES:]).header.revision)

    def header():
        return LeaseKeepAliveResponse(header={"revision": len(stream.arrived)}).SerializeToString()

    for seed in seeds(5):
        rng, revisions = random.Random(seed), []
        stream = Stream(lambda rng=rng: rng.random() < 0.7)
        stream.header, stream.send = header, send
        for _ in range(20):
            stream.request(rng.randint(1, 4))
        while len(revisions) < 20:
            await asyncio.sleep(0)
            if stream.running:
                stream.running.pop().set_result(None)
        assert revisions == [*range(20)]
