"""Deadlines that are watched together."""

import asyncio

import pytest

from kvorum.rpc.grpc import deadlines as module
from kvorum.rpc.grpc.deadlines import Deadlines
from kvorum.runtime.clock import monotonic_s
from tests.support.waiting import TIMEOUT_S


class Waiting:
    def __init__(self) -> None:
        self.ended: asyncio.Future[float] = asyncio.get_running_loop().create_future()

    def expired(self) -> None:
        self.ended.set_result(monotonic_s())


async def test_calls_expire_in_deadline_order_and_never_early() -> None:
    deadlines, begun_s = Deadlines(), monotonic_s()
    calls = [Waiting() for _ in range(3)]
    for call, after_s in zip(calls, (0.12, 0.0, 0.06), strict=True):
        deadlines.add(call, begun_s + after_s)
    ended_s = await asyncio.wait_for(asyncio.gather(*(call.ended for call in calls)), TIMEOUT_S)
    assert ended_s[1] <= ended_s[2] <= ended_s[0]
    assert ended_s[0] >= begun_s + 0.12
    assert ended_s[2] >= begun_s + 0.06
    assert len(deadlines) == 0


async def test_discarded_call_does_not_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "SWEEP_S", 0.001)
    deadlines, answered, late = Deadlines(), Waiting(), Waiting()
    deadlines.add(answered, monotonic_s())
    deadlines.discard(answered, None)
    deadlines.add(late, monotonic_s())
    await asyncio.wait_for(late.ended, TIMEOUT_S)
    assert not answered.ended.done()


async def test_expiring_call_may_discard_another(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "SWEEP_S", 0.001)
    deadlines, second = Deadlines(), Waiting()

    class First(Waiting):
        def expired(self) -> None:
            super().expired()
            deadlines.discard(second, None)

    first, third = First(), Waiting()
    for call in (first, second, third):
        deadlines.add(call, monotonic_s())
    await asyncio.wait_for(third.ended, TIMEOUT_S)
    assert first.ended.done()
    assert not second.ended.done()
