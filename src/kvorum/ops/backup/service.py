"""The backup service: full backups by the clock, all changes in between, two stores, retention.

The changes behind a full backup are followed until the next one is proved and stored. So there is
no moment at which nobody follows, and every revision is in the one or in the other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, TypeVar

from kvorum.client import Client
from kvorum.clock import monotonic_s, unix_ms
from kvorum.errors import KvorumError
from kvorum.ops.backup.apart import apart
from kvorum.ops.backup.claim import Claim
from kvorum.ops.backup.copying import level
from kvorum.ops.backup.failing import StoreError
from kvorum.ops.backup.figures import Figures
from kvorum.ops.backup.following import FINISH_S_MAX, RETRY_S, RETRY_S_MAX, Follower, Pace
from kvorum.ops.backup.packing import Packer
from kvorum.ops.backup.retention import remove_surplus
from kvorum.ops.backup.store import Store
from kvorum.ops.backup.taking import Taken, take_backup
from kvorum.ops.outcome import Say
from kvorum.rules.schedule import Schedule

POLL_S: Final = 0.25
COPY_S: Final = 15.0
"""How often each store gets what only the other has."""
END_S_MAX: Final = 10.0
"""At the end, so long for a store that may hang."""
STEADY_S: Final = 60.0
"""Changes that were followed for so long are followed well: if they are lost, that was an accident,
and the next full backup need not wait."""


T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What the service is to do."""

    schedule: Schedule
    pace: Pace
    keep: int
    thin: bool


class Service:
    """Runs until it is ended."""

    def __init__(
        self,
        client: Client,
        stores: Sequence[Store],
        packer: Packer,
        plan: Plan,
        workplace: Path,
        figures: Figures,
        say: Say,
    ) -> None:
        self._client, self._stores = client, stores
        self._packer, self._plan, self._workplace = packer, plan, workplace
        self._figures, self._tell = figures, say
        self._told = ""
        self._follower: Follower | None = None
        self._following: asyncio.Task[None] | None = None
        self._lost_s = RETRY_S

    async def run(self, ending: asyncio.Event) -> None:
        """Take backups until `ending` is set; then store what has changed, and return.

        Raises:
            RefusedError: another service uses the store.
        """
        claim = Claim(self._stores[0], self._workplace, self._say)
        await _unless(ending, claim.take())
        if ending.is_set():
            await self._in_time(claim.release())
            return
        work = asyncio.create_task(self._work(ending))
        others = [asyncio.create_task(claim.beat()), asyncio.create_task(self._look_after())]
        try:
            done, _ = await asyncio.wait((work, *others), return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        finally:
            for task in (work, *others):
                task.cancel()
                with suppress(asyncio.CancelledError, KvorumError):
                    await task
            await self._in_time(claim.release())
        await self._in_time(apart(level, self._stores, self._workplace))

    async def _in_time(self, work: Coroutine[Any, Any, None]) -> None:
        """Do something at the end, if the store does not hang."""
        try:
            async with asyncio.timeout(END_S_MAX):
                await work
        except TimeoutError:
            self._say("a store hangs, and is not waited for")

    def _say(self, text: str) -> None:
        """Tell of something; what goes on failing for the same reason is told once."""
        if text != self._told:
            self._told = text
            self._tell(text)

    async def _work(self, ending: asyncio.Event) -> None:
        try:
            while not ending.is_set():
                taken = await self._take(ending)
                if taken is None:
                    break
                await self._end_following()
                self._follower = Follower(
                    self._client,
                    self._stores,
                    self._packer,
                    taken,
                    self._plan.pace,
                    self._figures,
                    self._say,
                )
                self._following = asyncio.create_task(self._follower.run())
                await self._wait_until_due(ending)
        finally:
            await self._end_following()

    async def _take(self, ending: asyncio.Event) -> Taken | None:
        """A full backup, however often it has to be tried; None: the end came first."""
        delay_s = RETRY_S
        while not ending.is_set():
            work = take_backup(self._client, self._stores, self._packer, self._workplace, self._say)
            try:
                taken = await _unless(ending, work)
            except (KvorumError, OSError) as error:
                self._figures.failed(error)
                self._say(f"no full backup: {error}; trying again in {delay_s:g} s")
                await _pause(ending, delay_s)
                delay_s = min(2 * delay_s, RETRY_S_MAX)
                continue
            if taken is not None:
                self._note(taken)
            return taken
        return None

    def _note(self, taken: Taken) -> None:
        backup, figures = taken.backup, self._figures
        figures.full_backups_total += 1
        figures.full_revision, figures.full_size_bytes = backup.revision, backup.size_bytes
        figures.full_time_seconds = backup.time_ms / 1000
        figures.proved_revision = backup.revision
        figures.last_error = ""
        if self._following is None or self._following.done():
            figures.covered(backup.revision)
        self._say(f"stored {backup.folder}, revision {backup.revision}")

    async def _wait_until_due(self, ending: asyncio.Event) -> None:
        """Return when a full backup is due: by the clock, or because changes are not followed."""
        assert self._following is not None
        begun_s, begun = monotonic_s(), _now()
        due = self._plan.schedule.next(begun)
        while not ending.is_set():
            now = _now()
            if now < begun:  # the clock was set back
                begun, due = now, self._plan.schedule.next(now)
            self._figures.next_full = f"{due:%Y-%m-%dT%H:%M:%SZ}"
            if now >= due:
                return
            if self._following.done():
                steady = monotonic_s() - begun_s >= STEADY_S
                self._lost_s = RETRY_S if steady else min(2 * self._lost_s, STEADY_S)
                await _pause(ending, self._lost_s)
                return
            await _pause(ending, POLL_S)

    async def _end_following(self) -> None:
        if self._follower is None or self._following is None:
            return
        self._follower.end()
        try:
            async with asyncio.timeout(FINISH_S_MAX + END_S_MAX):
                await self._following
        except TimeoutError:
            error = StoreError("a store hangs, and the last changes are not in it")
            self._figures.failed(error)
            self._say(str(error))
        except KvorumError as error:
            self._say(f"a new full backup is needed: {error}")
        self._follower.discard()
        self._follower = self._following = None

    async def _look_after(self) -> None:
        """Keep the stores alike, and remove what need not be kept. Never ends."""
        thinned = 0
        while True:
            await asyncio.sleep(COPY_S)
            levelling = apart(level, self._stores, self._workplace)
            self._figures.stores_differ = int(not await self._tried(levelling))
            if thinned < self._figures.full_backups_total:
                thinned = self._figures.full_backups_total
                for store in self._stores:
                    await self._tried(apart(self._remove_surplus, store))

    def _remove_surplus(self, store: Store) -> None:
        plan = self._plan
        for folder in remove_surplus(store, plan.keep, thin=plan.thin, now=_now()):
            self._say(f"removed {folder} from {store.url}")

    async def _tried(self, work: Awaitable[object]) -> bool:
        try:
            await work
        except (KvorumError, OSError) as error:
            self._figures.failed(error)
            self._say(str(error))
            return False
        return True


async def _pause(ending: asyncio.Event, seconds: float) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(ending.wait(), seconds)


async def _unless(ending: asyncio.Event, work: Coroutine[Any, Any, T]) -> T | None:
    """The result of `work`; None when `ending` was set before: then it has been cancelled."""
    task, waiting = asyncio.create_task(work), asyncio.create_task(ending.wait())
    try:
        await asyncio.wait((task, waiting), return_when=asyncio.FIRST_COMPLETED)
        return task.result() if task.done() else None
    finally:
        for one in (task, waiting):
            one.cancel()
            with suppress(asyncio.CancelledError, KvorumError, OSError):
                await one


def _now() -> datetime:
    return datetime.fromtimestamp(unix_ms() / 1000, UTC)
