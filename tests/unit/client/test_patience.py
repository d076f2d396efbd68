"""The budget of a client's own waits, on a clock that only the waits move."""

import asyncio

import pytest

from kvorum.client import patience as module
from kvorum.client.patience import Patience


class Waits:
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_s = 0.0
        self.patience = Patience(None)
        monkeypatch.setattr(module, "monotonic", lambda: self.now_s)
        monkeypatch.setattr(module, "CHECK_INTERVAL_S", 0)

    async def wait(self, response_s: float = 100) -> float:
        """Wait for a response that takes so long, and return the whole half seconds spent."""
        began_s = self.now_s
        async with self.patience.limit():
            while self.now_s < began_s + response_s:
                for _ in range(4):  # lets the limit check and cancel
                    await asyncio.sleep(0)
                self.now_s += 0.5
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            self.patience.on_response()
        return self.now_s - began_s


@pytest.fixture
def waits(monkeypatch: pytest.MonkeyPatch) -> Waits:
    return Waits(monkeypatch)


async def test_waits_in_an_outage_share_one_timeout_until_a_response(waits: Waits) -> None:
    assert [await waits.wait() for _ in range(3)] == [5, 0, 0]
    assert waits.patience.close_s == 1
    waits.patience.on_response()
    assert waits.patience.close_s == 4.5
    assert [await waits.wait(4) for _ in range(3)] == [4, 4, 4]


async def test_longer_timeout_of_the_client_is_the_budget(waits: Waits) -> None:
    waits.patience = Patience(30)
    assert await waits.wait() == 30


async def test_waits_after_a_stop_add_up_through_responses_and_pauses(waits: Waits) -> None:
    waits.patience.on_stop()
    assert await waits.wait(1) == 1
    waits.now_s += 20
    waits.patience.on_stop()
    assert waits.patience.close_s == 3.5
    assert [await waits.wait(1) for _ in range(3)] == [1, 0.5, 0]
    assert waits.patience.close_s == 2


async def test_stop_shortens_the_waits_in_progress_which_count_once(waits: Waits) -> None:
    waits.patience = Patience(600)

    async def hang() -> None:
        async with waits.patience.limit():
            await asyncio.Event().wait()

    others = asyncio.gather(hang(), hang())
    assert await waits.wait(10) == 10
    waits.patience.on_stop()
    assert await waits.wait() == 2.5
    await others


@pytest.mark.parametrize("sign", ["new lease", "late response"])
async def test_program_that_goes_on_after_a_stop_has_its_whole_budget(waits, sign) -> None:
    waits.patience.on_stop()
    assert await waits.wait() == 2.5
    if sign == "new lease":
        waits.patience.reset()
    else:
        waits.now_s += 30
        waits.patience.on_response()
    assert await waits.wait() == 5
