"""Work that outlasts the cancellation of its caller."""

import asyncio

import pytest

from kvorum.runtime.shutdown import run_to_completion
from tests.support.cancelling import cancel_repeatedly


@pytest.mark.parametrize("fails", [False, True])
async def test_cancellation_is_raised_after_the_last_step(fails: bool) -> None:
    steps = []

    async def work() -> None:
        cancel_repeatedly(caller)
        for step in range(5):
            await asyncio.sleep(0)
            steps.append(step)
        if fails:
            raise OSError

    caller = asyncio.create_task(run_to_completion(work()))
    with pytest.raises(asyncio.CancelledError):
        await caller
    assert steps == [0, 1, 2, 3, 4]


async def test_outcome_reaches_a_caller_that_is_not_cancelled() -> None:
    assert await run_to_completion(asyncio.sleep(0, "result")) == "result"
    with pytest.raises(ZeroDivisionError):
        await run_to_completion(asyncio.to_thread(divmod, 1, 0))
