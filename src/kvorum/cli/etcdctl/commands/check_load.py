"""The load generator and progress bar of `etcdctl check`."""

import asyncio
import math
import random
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from time import perf_counter
from typing import Final

from kvorum.cli.etcdctl.session import Session, make_client
from kvorum.cli.shared.stdio import write_text
from kvorum.client import Client, describe
from kvorum.errors import WireError

KEY_BYTES: Final = 256
VALUE: Final = bytes(1024)
_NUMBER_MAX: Final = 2**63 - 1
REDRAW_S: Final = 0.2


@dataclass(slots=True)
class Results:
    """The latencies and errors of a run."""

    seconds: float = 0.0
    latencies_s: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)

    @property
    def per_second(self) -> float:
        return len(self.latencies_s) / self.seconds if self.seconds else 0.0

    @property
    def slowest_s(self) -> float:
        return max(self.latencies_s, default=0.0)

    @property
    def deviation_s(self) -> float:
        count = len(self.latencies_s)
        if count == 0:
            return 0.0
        mean = sum(self.latencies_s) / count
        return math.sqrt(sum((one - mean) ** 2 for one in self.latencies_s) / count)


@asynccontextmanager
async def clients(session: Session, count: int) -> AsyncIterator[list[Client]]:
    """Open `count` clients, each with its own connection."""
    async with AsyncExitStack() as stack:
        made = []
        for _ in range(count):
            client = make_client(session.settings, session.settings.endpoints)
            made.append(await stack.enter_async_context(client))
            await client.authenticate()
        yield made


def random_key(prefix: bytes) -> bytes:
    """Return the prefix followed by a random number and `KEY_BYTES` of padding."""
    return prefix + b"%x" % random.randrange(_NUMBER_MAX) + bytes(KEY_BYTES)


async def put_all(
    senders: list[Client], turns: Iterator[float], prefix: bytes, done: Callable[[], None]
) -> Results:
    """Send a put at each ascending `perf_counter` time in `turns`, calling `done` after each."""
    results = Results()
    started_s = perf_counter()

    async def send(client: Client) -> None:
        for turn_s in turns:
            delay_s = turn_s - perf_counter()
            if delay_s > 0:
                await asyncio.sleep(delay_s)
            put_s = perf_counter()
            try:
                await client.kv.put(random_key(prefix), VALUE, timeout_s=None)
            except WireError as error:
                results.errors[describe(error)] += 1
            else:
                results.latencies_s.append(perf_counter() - put_s)
            done()

    await asyncio.gather(*map(send, senders))
    results.seconds = perf_counter() - started_s
    return results


class Bar:
    r"""The progress bar of `check`. As in stock, it is drawn on stdout even in a pipe.

    \r 12 / 60   20.00% 00m48s
    """

    def __init__(self, total: int) -> None:
        self._total = total
        self._started_s = self._drawn_s = perf_counter()
        self.done = 0
        self._draw(end="")

    def add(self) -> None:
        self.done += 1
        self.refresh()

    def refresh(self) -> None:
        now_s = perf_counter()
        if now_s - self._drawn_s >= REDRAW_S and self.done < self._total:
            self._drawn_s = now_s
            left_s = (now_s - self._started_s) / max(self.done, 1) * (self._total - self.done)
            self._draw(f" {_time(left_s)}" if self.done and left_s >= 1 else "")

    def finish(self) -> None:
        """Draw the full bar with the elapsed time, and end the line."""
        self.done = self._total
        took_s = round(perf_counter() - self._started_s)
        minutes, seconds = divmod(took_s, 60)
        self._draw(f" {minutes}m{seconds}s\n" if minutes else f" {seconds}s\n")

    def _draw(self, end: str) -> None:
        percent = f"{100 * self.done / self._total:.2f}"
        write_text(f"\r {self.done} / {self._total} {percent:>7}%{end}")


def _time(seconds: float) -> str:
    minutes, rest = divmod(int(seconds), 60)
    return f"{minutes:02}m{rest:02}s"
