"""`--kvorum-nospace-cure`: a cluster that is full makes room by itself, where that loses nothing.

While the alarm NOSPACE is raised, the leader takes these steps, one with each look:

1. It compacts what `--auto-compaction-retention` lets go of anyway.
2. It waits until the room is free on all members.
3. It has the full ones defragmented, one after the other, itself last.
4. It takes the alarm back when all databases are below 90 % of their quota.

If the data itself fills a quota, or a member cannot be asked, nothing is done. The log says what is
in the way and what helps, and the leader goes on looking.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final

from kvorum.clock import monotonic_s
from kvorum.cluster.member import Member
from kvorum.errors import CompactedError, WireError
from kvorum.logs.logger import Logger
from kvorum.proto.rpc_pb2 import NOSPACE
from kvorum.rules.defrag import USAGE_DISARMED
from kvorum.server.apply.alarms import Alarms
from kvorum.server.interfaces.peers import DatabaseState, DefragReason, PeerError
from kvorum.server.maintenance.remote_defrag import Databases

LOOK_S: Final = 5.0
TOLD_AGAIN_S: Final = 3600.0
RETRY_S: Final = 60.0
"""After a defragmentation that made no room."""
DATA_MAX: Final = 0.85
"""If data takes more of a quota, a defragmentation would not bring the file well below 90 %."""

_FILLED: Final = (
    "delete keys that are not needed (`kvorum keys top` shows what takes the room), or start the "
    "members with a larger --quota-backend-bytes; old revisions go by --auto-compaction-retention, "
    "or at once by `kvorum defrag --cluster --auto-disalarm`"
)
_BY_HAND: Final = "run `kvorum defrag --cluster --auto-disalarm`"


class NospaceCure:
    """Runs on the leader; `look` is called every `LOOK_S`.

    Args:
        permitted: up to which revision the retention lets compact now; 0: nothing.
        compact: does it, through the log.
        disarm: takes the alarm NOSPACE of a member back.
    """

    def __init__(
        self,
        alarms: Alarms,
        databases: Databases,
        *,
        leads: Callable[[], bool],
        permitted: Callable[[], int],
        compact: Callable[[int], Awaitable[object]],
        disarm: Callable[[int], Awaitable[object]],
        log: Logger,
    ) -> None:
        self._alarms = alarms
        self._databases = databases
        self._leads = leads
        self._permitted = permitted
        self._compact = compact
        self._disarm = disarm
        self._log = log
        self._task: asyncio.Task[None] | None = None
        self._tried_s = -math.inf
        """When a defragmentation was last over."""
        self._told = ""
        self._told_s = -math.inf

    def look(self) -> None:
        if not (self._alarms.no_space and self._leads()):
            self._told = ""
        elif self._task is None or self._task.done():
            self._task = asyncio.ensure_future(self._try())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _try(self) -> None:
        try:
            revision = self._permitted()
            if revision:
                with suppress(CompactedError):  # by a client meanwhile
                    await self._compact(revision)
            await self._go_on(await self._databases.look())
        except PeerError as error:
            self._tell(f"a member cannot be asked: {error}", "bring it back, or remove it")
        except WireError as error:
            self._tell(f"the cluster does not take changes: {error}", _BY_HAND)

    async def _go_on(self, found: Mapping[Member, DatabaseState | None]) -> None:
        """Take the next step that the sizes call for."""
        states = {member: state for member, state in found.items() if state is not None}
        stock = [member.name for member in found if member not in states]
        if stock:
            self._tell(f"{stock[0]} is a stock member", _BY_HAND)
            return
        full = {one: at for one, at in states.items() if at.sizes.usage >= USAGE_DISARMED}
        if not full:
            await self._take_back()
            return
        compacted = {state.compacted for state in states.values()}
        if len(compacted) > 1 or 0 in compacted:
            return  # a compaction is at work
        for member, state in full.items():
            part = state.in_use / state.quota
            if part >= DATA_MAX:
                self._tell(f"the data of {member.name} takes {part:.0%} of its quota", _FILLED)
                return
        if monotonic_s() < self._tried_s + RETRY_S:
            self._tell("a defragmentation made no room; the members' logs tell why", _BY_HAND)
            return
        for member in full:
            if not self._leads():
                return  # the next leader goes on
            if not await self._databases.defragment(member, DefragReason.FULL):
                self._tell(f"{member.name} runs without --kvorum-nospace-cure", _BY_HAND)
        self._tried_s = monotonic_s()

    async def _take_back(self) -> None:
        for member_id, _ in self._alarms.active(NOSPACE):
            await self._disarm(member_id)
        self._tried_s = -math.inf
        self._log.info("there is room again: the alarm NOSPACE is taken back")

    def _tell(self, reason: str, cure: str) -> None:
        """Say why the alarm stays; the same reason once an hour."""
        if reason == self._told and monotonic_s() < self._told_s + TOLD_AGAIN_S:
            return
        self._told, self._told_s = reason, monotonic_s()
        self._log.warn("the database is full, and writes are refused", reason=reason, cure=cure)
