"""The backup service: scheduled full backups, every revision in between, and retention."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from kvorum.client import Client
from kvorum.clock import monotonic_s, unix_ms
from kvorum.errors import KvorumError
from kvorum.ops.backup.capture import DivergedError
from kvorum.ops.backup.codec import Packer
from kvorum.ops.backup.errors import StoreError
from kvorum.ops.backup.full import Taken, take_backup
from kvorum.ops.backup.incremental import Pace
from kvorum.ops.backup.lock import Claim
from kvorum.ops.backup.metrics import Figures
from kvorum.ops.backup.recording import Recording
from kvorum.ops.backup.retention import Retention, prune
from kvorum.ops.backup.store import Store
from kvorum.ops.backup.sync_stores import level
from kvorum.ops.backup.tasks import Backoff, first_of
from kvorum.ops.backup.threads import apart
from kvorum.rules.schedule import Schedule

POLL_S: Final = 0.1
COPY_S: Final = 15.0
"""How often copying between the stores and retention are tried, while there is something to do."""
FINISH_S_MAX: Final = 10.0
"""At the end, so long to capture the last revisions."""
END_S_MAX: Final = 15.0
"""At the end, so long for each step that needs a store, which may hang."""
STEADY_S: Final = 60.0
"""Full backups that the schedule did not ask for slow down to one in so many seconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What the service is to do."""

    schedule: Schedule
    pace: Pace
    retention: Retention


class Service:
    """Runs until it is ended. Afterwards `figures.last_error` says what is not stored."""

    def __init__(
        self,
        client: Client,
        stores: Sequence[Store],
        packer: Packer,
        plan: Plan,
        workplace: Path,
        figures: Figures,
    ) -> None:
        self._client, self._stores, self._packer = client, stores, packer
        self._plan, self._workplace, self._figures = plan, workplace, figures
        self._claims = [Claim(store, workplace, figures.say) for store in stores]
        self._recording: Recording | None = None
        self._newest: Taken | None = None
        self._divergence = ""
        """Why the next full backup starts a new lineage."""
        self._unscheduled = Backoff(STEADY_S)
        self._unpruned: set[Store] = set()
        self._has_store, self._has_new_full = asyncio.Event(), asyncio.Event()
        self._damaged: set[str] = set()

    async def run(self, ending: asyncio.Event) -> None:
        """Take backups until `ending` is set; then store what has changed, and return.

        Raises:
            RefusedError: another service uses a store.
        """
        try:
            await first_of(self._work(ending), self._look_after(), *map(self._hold, self._claims))
        finally:
            await self._in_time(_release_all(self._claims), "")
        for claim in self._claims:  # a store that is still down fails the copy below
            self._figures.succeeded(f"claim {claim.store.url}")
        if self._figures.stores_differ and self._newest is not None:
            await self._in_time(self._level(), "a store hangs, and lacks what the other has")

    async def _hold(self, claim: Claim) -> None:
        """Own a store for as long as the service runs; it may be down now, or later."""
        activity = f"claim {claim.store.url}"
        while True:
            try:
                await claim.renew()
            except StoreError as error:
                self._figures.failed(activity, str(error))
            else:
                self._figures.succeeded(activity)
                self._has_store.set()
            await asyncio.sleep(claim.interval_s)

    # Recording.

    async def _work(self, ending: asyncio.Event) -> None:
        self._figures.errors.setdefault("full", "no full backup was stored yet")
        await first_of(self._has_store.wait(), ending.wait())
        while not ending.is_set():
            recording = self._recording = Recording(
                self._client,
                self._stores,
                self._packer,
                self._plan.pace,
                self._workplace,
                self._figures,
            )
            await first_of(recording.run(), self._record(recording, ending))

    async def _record(self, recording: Recording, ending: asyncio.Event) -> None:
        """Feed a recording with full backups until it breaks, or the service ends."""
        await first_of(self._take_all(recording), ending.wait())
        if recording.broken is None and recording.chains:
            text = "the cluster did not answer, so its last changes may be missing"
            await self._in_time(recording.catch_up(), text, FINISH_S_MAX)
        if recording.broken is not None:
            self._figures.gaps_total += self._newest is not None
            self._figures.failed("full", f"{recording.broken}; a new full backup is needed")
            if isinstance(recording.broken, DivergedError):
                self._divergence = str(recording.broken)
            # What was read may exist nowhere else, so a store that is down is waited for.
            await first_of(recording.flush(), ending.wait())
        if ending.is_set():
            text = "a store is down or hangs, and the last changes are not in it"
            await self._in_time(self._finish(recording), text)

    async def _finish(self, recording: Recording) -> None:
        await recording.flush()
        if self._figures.stores_differ:
            await self._level()
        await recording.audit()
        for activity in (
            "watch",
            "leases",
            "audit",
            "check",
        ):  # what they missed was stored after all
            self._figures.succeeded(activity)

    async def _take_all(self, recording: Recording) -> None:
        await recording.wait_open()
        backoff = Backoff(STEADY_S / 2)
        while recording.broken is None:
            try:
                await self._take(recording)
            except (KvorumError, OSError) as error:
                self._figures.failed("full", f"no full backup: {error}; trying again")
                await backoff.wait()
            else:
                backoff.reset()
                await self._wait_until_due(recording)

    async def _take(self, recording: Recording) -> None:
        figures = self._figures
        with recording.pinned():
            taken = await take_backup(
                self._client,
                self._stores,
                self._packer,
                self._workplace,
                figures.say,
                new_lineage=self._divergence,
                watched_lineage=recording.lineage,
            )
            recording.attach(taken)
        if self._newest is None and taken.backup.gap:  # from before this run; later ones are breaks
            figures.gaps_total += 1
        backup, self._newest, self._divergence = taken.backup, taken, ""
        self._unpruned = set(self._stores)
        self._has_new_full.set()
        figures.succeeded("full")
        figures.full_backups_total += 1
        figures.full_revision, figures.full_size_bytes = backup.revision, backup.size_bytes
        figures.full_time_seconds, figures.lineage = backup.time_ms / 1000, backup.lineage
        figures.say(f"stored {backup.folder}, revision {backup.revision}")

    async def _wait_until_due(self, recording: Recording) -> None:
        """Return when a full backup is due: by the schedule, or because the chain needs one."""
        begun_s, begun = monotonic_s(), _now()
        due = self._plan.schedule.next(begun)
        while recording.broken is None and not recording.wants_full:
            now = _now()
            if now < begun:  # the clock was set back
                begun, due = now, self._plan.schedule.next(now)
            self._figures.next_full = f"{due:%Y-%m-%dT%H:%M:%SZ}"
            self._figures.full_due_time_seconds = due.timestamp()
            if now >= due:
                return
            await asyncio.sleep(POLL_S)
        self._figures.full_due_time_seconds = _now().timestamp()
        if monotonic_s() - begun_s >= STEADY_S:
            self._unscheduled.reset()
        await self._unscheduled.wait()

    # The stores.

    async def _look_after(self) -> None:
        """Keep the stores alike, and apply retention after each full backup. Never ends."""
        self._figures.stores_differ = int(len(self._stores) > 1)
        while True:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_new_full.wait(), COPY_S)
            has_new_full = self._has_new_full.is_set()
            self._has_new_full.clear()
            if self._figures.stores_differ or has_new_full:
                await self._level()
            for claim in self._claims:
                if claim.is_held and claim.store in self._unpruned:
                    await self._prune(claim.store)

    async def _level(self) -> None:
        if await self._tried("copy", apart(level, self._stores, self._workplace, self._damaged)):
            if self._recording is not None:
                await self._tried("audit", self._recording.audit())
            self._figures.stores_differ = 0
        else:
            self._figures.stores_differ = 1

    async def _prune(self, store: Store) -> None:
        assert self._newest is not None
        assert self._recording is not None
        newest = self._newest.backup
        in_use = {newest.folder, *(chain.backup.folder for chain in self._recording.chains)}
        work = prune(self._client, store, self._plan.retention, newest, in_use, self._figures.say)
        # The previous backup is still being written for a moment: it goes in the next round.
        if await self._tried(f"retention {store.url}", work) and len(in_use) == 1:
            self._unpruned.discard(store)

    async def _tried(self, activity: str, work: Coroutine[Any, Any, object]) -> bool:
        try:
            await work
        except (KvorumError, OSError) as error:
            self._figures.failed(activity, str(error))
            return False
        self._figures.succeeded(activity)
        return True

    async def _in_time(
        self, work: Coroutine[Any, Any, object], failure: str, seconds: float | None = None
    ) -> None:
        """Do a last step, unless it takes too long."""
        try:
            async with asyncio.timeout(seconds or END_S_MAX):
                await work
        except TimeoutError:
            if failure:
                self._figures.failed("end", failure)
        except StoreError as error:
            self._figures.failed("end", str(error))


async def _release_all(claims: Sequence[Claim]) -> None:
    await asyncio.gather(*(claim.release() for claim in claims))


def _now() -> datetime:
    return datetime.fromtimestamp(unix_ms() / 1000, UTC)
