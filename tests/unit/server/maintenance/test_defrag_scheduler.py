"""Scheduled defragmentation. For whole members, see `embed/test_member_reclaim_space.py`."""

import asyncio
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

from kvorum.rules.schedule import Schedule
from kvorum.server.interfaces.peers import DatabaseState, DefragReason, PeerError
from kvorum.server.maintenance.defrag_scheduler import DefragScheduler
from kvorum.server.maintenance.remote_defrag import Databases, OwnDatabase
from tests.support.server.fakes import FakePeerApi, recording_log
from tests.unit.server.clusters import open_cluster, url_of, voter

NOON = datetime(2026, 12, 17, 12, tzinfo=UTC)
STATE = DatabaseState(size=9, in_use=1, quota=0, compacted=-1, is_busy=False)


class Own(OwnDatabase):
    """A database that notes when it is to be written anew."""

    def __init__(self) -> None:
        self.begun: list[DefragReason] = []

    def state(self) -> DatabaseState:
        return STATE

    def begin(self, reason: DefragReason) -> DatabaseState:
        self.begun.append(reason)
        return STATE


async def test_round_starts_when_due_on_leader_only() -> None:
    now, own, leads = Mock(return_value=NOON), Own(), [False]
    log, _ = recording_log()
    with open_cluster(voter(1)) as cluster:
        rounds = DefragScheduler(
            Schedule("30 * * * *"),
            Databases(1, cluster, own, None),
            is_leader=lambda: leads[0],
            now=now,
            log=log,
        )

        async def after(minutes: int) -> int:
            now.return_value += timedelta(minutes=minutes)
            rounds.poll()
            for _ in range(5):
                await asyncio.sleep(0)
            return len(own.begun)

        assert await after(29) == 0
        assert await after(1) == 0  # it is due, and another member leads
        leads[0] = True
        assert await after(1) == 0
        assert await after(59) == 1
        assert await after(1) == 1
        assert await after(-300) == 1  # the clock was set back: it is due within the hour
        assert await after(60) == 2


async def test_round_is_skipped_while_member_is_unreachable() -> None:
    others, own = FakePeerApi(), Own()
    others.databases = {url_of(2): STATE, url_of(3): PeerError("connection refused")}
    log, events = recording_log()
    with open_cluster(voter(1), voter(2), voter(3)) as cluster:
        databases = Databases(1, cluster, own, others)
        rounds = DefragScheduler(Schedule("@daily"), databases, is_leader=lambda: True, log=log)
        await rounds.round()
        assert not own.begun
        assert others.reasons == []
        assert events.messages == ["stopped scheduled defragmentation: a member is unreachable"]
        others.databases[url_of(3)] = None  # a stock member
        await rounds.round()
        assert own.begun == [DefragReason.SCHEDULE]
        assert others.reasons == [DefragReason.SCHEDULE] * 2
