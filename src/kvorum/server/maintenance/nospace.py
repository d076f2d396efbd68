"""Automatic recovery from NOSPACE (`--kvorum-nospace-auto-recovery`), without data loss.

While the alarm is active, the leader takes one of these steps per poll:

1. Compact up to the limit of `--auto-compaction-retention`.
2. Wait until the compaction has finished on all members.
3. Defragment the full members one at a time, itself last.
4. Disarm the alarm once all databases are below 90 % of their quota.

If live data fills a quota or a member is unreachable, the leader logs the reason and the
remediation, and keeps polling.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final

from kvorum.cluster.member import Member
from kvorum.errors import CompactedError, WireError
from kvorum.logs.logger import Logger
from kvorum.proto.rpc_pb2 import NOSPACE
from kvorum.rules.defrag import USAGE_DISARMED
from kvorum.runtime.clock import monotonic_s
from kvorum.server.apply.alarms import Alarms
from kvorum.server.interfaces.peers import DatabaseState, DefragReason, PeerError
from kvorum.server.maintenance.remote_defrag import Databases

POLL_INTERVAL_S: Final = 5.0
LOG_REPEAT_INTERVAL_S: Final = 3600.0
RETRY_S: Final = 60.0
"""The delay after a defragmentation that freed too little."""
DATA_MAX: Final = 0.85
"""With more of the quota in use, a member is defragmented only once per NOSPACE alarm.

The size in use counts whole pages, so only that attempt shows how much of them is empty. Another
follows whenever enough was deleted since then that it could end below `USAGE_DISARMED`.
"""

_FILLED: Final = (
    "compact the history with `kvorum defrag --cluster --auto-disalarm`, and from then on with "
    "--auto-compaction-retention; if that is not enough, delete unneeded keys (`kvorum keys top` "
    "shows what uses the space), or raise --quota-backend-bytes"
)
_BY_HAND: Final = "run `kvorum defrag --cluster --auto-disalarm`"


class NospaceRecovery:
    """Recovers from NOSPACE on the leader. Call `poll` every `POLL_INTERVAL_S`.

    Args:
        permitted: returns the revision that the retention allows to compact to, or 0.
        compact: proposes a compaction.
        disarm: disarms a member's NOSPACE alarm.
    """

    def __init__(
        self,
        alarms: Alarms,
        databases: Databases,
        *,
        is_leader: Callable[[], bool],
        permitted: Callable[[], int],
        compact: Callable[[int], Awaitable[object]],
        disarm: Callable[[int], Awaitable[object]],
        log: Logger,
    ) -> None:
        self._alarms = alarms
        self._databases = databases
        self._is_leader = is_leader
        self._permitted = permitted
        self._compact = compact
        self._disarm = disarm
        self._log = log
        self._task: asyncio.Task[None] | None = None
        self._tried_s = -math.inf
        """When the last defragmentation finished."""
        self._asked_s: dict[int, float] = {}
        """By member ID, when one above `DATA_MAX` was last asked to defragment for this alarm."""
        self._last_logged = ""
        self._logged_s = -math.inf

    def poll(self) -> None:
        if not (self._alarms.no_space and self._is_leader()):
            self._last_logged = ""
            self._asked_s.clear()
        elif self._task is None or self._task.done():
            self._task = asyncio.ensure_future(self._try())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _try(self) -> None:
        try:
            revision = self._permitted()
            if revision:
                with suppress(CompactedError):  # a client compacted meanwhile
                    await self._compact(revision)
            await self._next_step(await self._databases.poll())
        except PeerError as error:
            self._log_once(f"a member is unreachable: {error}", "restart it, or remove it")
        except WireError as error:
            self._log_once(f"the cluster rejects proposals: {error}", _BY_HAND)

    async def _next_step(self, reported: Mapping[Member, DatabaseState | None]) -> None:
        """Take step 2, 3 or 4, as the sizes call for. A stock member has reported None."""
        states = {member: state for member, state in reported.items() if state is not None}
        stock = [member.name for member in reported if member not in states]
        if stock:
            self._log_once(f"{stock[0]} is a stock member", _BY_HAND)
            return
        full = {
            member: state for member, state in states.items() if state.sizes.usage >= USAGE_DISARMED
        }
        if not full:
            await self._disarm_all()
            return
        compacted = {state.compacted for state in states.values()}
        if len(compacted) > 1 or 0 in compacted:
            return  # a compaction has not begun everywhere, or is running (0)
        for member, state in full.items():
            part = state.in_use / state.quota
            if part >= DATA_MAX:
                await self._try_filled(member, part)
                return
        if monotonic_s() < self._tried_s + RETRY_S:
            self._log_once("defragmentation freed no space; see the members' logs", _BY_HAND)
            return
        for member in full:
            if not self._is_leader():
                return  # the next leader continues
            if not await self._databases.defragment(member, DefragReason.FULL):
                self._log_once(
                    f"{member.name} runs without --kvorum-nospace-auto-recovery", _BY_HAND
                )
        self._tried_s = monotonic_s()

    async def _try_filled(self, member: Member, part: float) -> None:
        """Ask a member above `DATA_MAX` to defragment every `RETRY_S`: it declines if in vain."""
        if monotonic_s() < self._asked_s.get(member.id, -math.inf) + RETRY_S:
            self._log_once(f"the data of {member.name} uses {part:.0%} of its quota", _FILLED)
        elif self._is_leader():
            await self._databases.defragment(member, DefragReason.FILLED)
            self._asked_s[member.id] = monotonic_s()

    async def _disarm_all(self) -> None:
        for member_id, _ in self._alarms.active(NOSPACE):
            await self._disarm(member_id)
        self._tried_s = -math.inf
        self._asked_s.clear()
        self._log.info("disarmed the NOSPACE alarm: enough space was freed")

    def _log_once(self, reason: str, remediation: str) -> None:
        """Log why the alarm stays active, at most hourly for the same reason."""
        if reason == self._last_logged and monotonic_s() < self._logged_s + LOG_REPEAT_INTERVAL_S:
            return
        self._last_logged, self._logged_s = reason, monotonic_s()
        self._log.warn(
            "cannot recover from NOSPACE; writes are rejected",
            reason=reason,
            remediation=remediation,
        )
