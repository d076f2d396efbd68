"""Waiting for conditions with one timer."""

import asyncio
from contextlib import suppress
from unittest.mock import Mock, patch

import pytest

from kvorum.errors import NoLeaderError
from kvorum.server.scheduling.poller import Poller
from tests.support.cycles import collect_cycles, collector_off


async def test_waiters_share_one_timer_and_wake_in_order():
    poller, woken, loop = Poller(), [], asyncio.get_running_loop()

    async def wait(number):
        await poller.wait_until(Mock(side_effect=[False, True]))
        woken.append(number)

    with patch.object(loop, "call_at", wraps=loop.call_at) as timers:
        await asyncio.gather(*map(wait, range(50)))
    assert (woken, timers.call_count) == ([*range(50)], 2)


async def test_cancellation_at_the_poll_that_wakes_a_waiter_is_not_lost():
    waiter = asyncio.create_task(Poller().wait_until(condition := Mock()))
    condition.side_effect = waiter.cancel
    await asyncio.wait([waiter])
    assert waiter.cancelled()


@pytest.mark.parametrize("fails", [False, True])
async def test_ended_work_is_not_polled_and_leaves_no_reference_cycle(fails):
    async def work():
        await (asyncio.sleep(0) if fails else asyncio.Future())
        raise NoLeaderError

    poller, polls = Poller(), []
    with collector_off():
        with suppress(NoLeaderError if fails else TimeoutError):
            await poller.cancel_when(lambda: polls.append(1) or not fails, work())
        polls.clear()
        await poller.wait_until(lambda: True)
        assert not polls
        assert not collect_cycles()
