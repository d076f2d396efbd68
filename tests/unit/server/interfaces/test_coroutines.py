"""Awaiting work that outlasts its caller."""

import asyncio

import pytest

from kvorum.server.interfaces.coroutines import shared_result


async def test_shared_result_that_fails_after_a_cancellation_reaches_only_other_waiters():
    loop, reported = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: reported.append(context))
    future = loop.create_future()
    cancelled, other = (asyncio.ensure_future(shared_result(future)) for _ in range(2))
    await asyncio.sleep(0)
    cancelled.cancel()
    await asyncio.wait((cancelled,))
    future.set_exception(KeyError("late"))
    with pytest.raises(KeyError, match="late"):
        await other
    assert reported == []
