"""Scheduled defragmentation (`--kvorum-defrag-schedule`, `--kvorum-defrag-rule`).

The leader asks one member at a time, itself last, and each applies its own rule. All keep serving,
but the work costs disk I/O and CPU, so none starts while another member is defragmenting or
unreachable.
"""

import asyncio
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final

from kvorum.logs.logger import Logger
from kvorum.rules.schedule import Schedule
from kvorum.runtime.clock import unix_ms
from kvorum.server.interfaces.peers import DefragReason, PeerError
from kvorum.server.maintenance.remote_defrag import Databases

POLL_INTERVAL_S: Final = 5.0


def utc_now() -> datetime:
    return datetime.fromtimestamp(unix_ms() / 1000, UTC)


class DefragScheduler:
    """Follows the schedule on every member, since any may be the leader when it is due."""

    def __init__(
        self,
        schedule: Schedule,
        databases: Databases,
        *,
        is_leader: Callable[[], bool],
        now: Callable[[], datetime] = utc_now,
        log: Logger,
    ) -> None:
        self._schedule = schedule
        self._databases = databases
        self._is_leader = is_leader
        self._now = now
        self._log = log
        self._polled_at = now()
        self._due = schedule.next(self._polled_at)
        self._task: asyncio.Task[None] | None = None

    def poll(self) -> None:
        """Start a round if one is due and this member is the leader."""
        now, before = self._now(), self._polled_at
        self._polled_at = now
        if now < before:  # the clock was set back
            self._due = self._schedule.next(now)
        if now < self._due:
            return
        self._due = self._schedule.next(now)
        if self._is_leader() and (self._task is None or self._task.done()):
            self._task = asyncio.ensure_future(self.round())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def round(self) -> None:
        """Ask each member in turn to defragment, if its rule matches."""
        done: list[str] = []
        left: list[str] = []
        try:
            for member in await self._databases.poll():
                if not self._is_leader():
                    return  # the next leader continues at the next scheduled time
                label = member.name or f"{member.id:x}"
                did = await self._databases.defragment(member, DefragReason.SCHEDULE)
                (done if did else left).append(label)
                await self._databases.poll()  # raises if a member is unreachable
        except PeerError as error:
            self._log.warn(
                "stopped scheduled defragmentation: a member is unreachable", error=error
            )
        if done or left:
            self._log.info("finished scheduled defragmentation", members=done, skipped=left)
