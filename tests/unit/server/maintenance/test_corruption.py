"""Comparisons with other members, on what they tell."""

from collections.abc import Iterator
from typing import Any
from unittest.mock import AsyncMock

import pytest

from kvorum.mvcc.compaction_hash import CompactionHash, CompactionHashes
from kvorum.server.maintenance.corruption import CorruptionChecker, InconsistentError
from kvorum.server.maintenance.key_hashes import Hashed
from tests.support.server.fakes import FakePeerApi, recording_log
from tests.unit.server.clusters import open_cluster, url_of, voter

OURS = Hashed(value=77, compact_revision=5, revision=10)


class Leader:
    """Member 1 of three, and what its checks have done."""

    def __init__(self, cluster: Any) -> None:
        self.others = FakePeerApi()
        self.hashes = CompactionHashes()
        self.hashed = [OURS, OURS]
        self.alarms: list[int] = []
        log, self.events = recording_log()
        self.checker = CorruptionChecker(
            1,
            cluster,
            self.others,
            self.hashes,
            hash_here=self._hash,
            newest=lambda: OURS.revision,
            wait_linearizable=AsyncMock(),
            raise_alarm=AsyncMock(side_effect=self.alarms.append),
            log=log,
        )

    def tell(self, member_id: int, value: int, compact_revision: int = 5, newest: int = 10) -> None:
        self.others.hashes_by_url[url_of(member_id)] = {
            "header": {"revision": newest},
            "hash": value,
            "compact_revision": compact_revision,
        }

    async def _hash(self, revision: int) -> Hashed:
        assert revision == 0
        return self.hashed.pop(0)


@pytest.fixture
def leader() -> Iterator[Leader]:
    with open_cluster(voter(1), voter(2), voter(3)) as cluster:
        yield Leader(cluster)


async def test_initial_check_rejects_diverged_member(leader: Leader) -> None:
    leader.tell(2, 78)
    with pytest.raises(InconsistentError, match="1 found data inconsistency with peers"):
        await leader.checker.check_initially()


@pytest.mark.parametrize("theirs", [(77, 5), (78, 4), None])
async def test_initial_check_accepts_equal_or_incomparable_peers(
    leader: Leader, theirs: tuple[int, int] | None
) -> None:
    if theirs is not None:
        leader.tell(2, *theirs)
    await leader.checker.check_initially()
    assert "initial corruption checking passed; no corruption" in leader.events.messages


async def test_equal_hashes_raise_no_alarm(leader: Leader) -> None:
    leader.tell(2, 77)
    leader.tell(3, 60, compact_revision=4, newest=9)  # behind: nothing to compare
    await leader.checker.check_now()
    assert leader.alarms == []
    assert leader.events.fields_of("finished peer corruption check")["number-of-peers-checked"] == 2


@pytest.mark.parametrize(
    ("value", "compact_revision", "newest"), [(78, 5, 10), (77, 5, 11), (77, 6, 10)]
)
async def test_alarm_names_diverged_member(
    leader: Leader, value: int, compact_revision: int, newest: int
) -> None:
    leader.tell(2, 77)
    leader.tell(3, value, compact_revision, newest)
    await leader.checker.check_now()
    assert leader.alarms == [3]


async def test_inconsistent_leader_raises_alarm_on_itself(leader: Leader) -> None:
    leader.hashed = [OURS, OURS._replace(value=78)]
    await leader.checker.check_now()
    assert leader.alarms == [1]


async def test_concurrent_compaction_raises_no_alarm(leader: Leader) -> None:
    """No key is alive: members differ in which rows they have still to remove."""
    unsettled = OURS._replace(is_settled=False)
    leader.hashed = [unsettled, unsettled._replace(value=79)]
    leader.tell(2, 78)
    await leader.checker.check_now()
    assert leader.alarms == []
    leader.hashed = [unsettled]
    await leader.checker.check_initially()


@pytest.mark.parametrize(
    ("second", "third", "blamed"),
    [(50, 51, 3), (51, 51, 1), (51, 52, 0)],
    ids=["a follower", "the leader itself", "no majority"],
)
async def test_compaction_hash_identifies_minority(leader: Leader, second, third, blamed) -> None:
    leader.hashes.add(CompactionHash(50, 5, 9))
    leader.tell(2, second)
    leader.tell(3, third)
    await leader.checker.check_compactions()
    assert leader.alarms == [blamed]


async def test_agreed_hashes_are_not_checked_again(leader: Leader) -> None:
    for revision in (7, 9):
        leader.hashes.add(CompactionHash(50, 5, revision))
    leader.tell(2, 50)
    leader.tell(3, 50)
    await leader.checker.check_compactions()
    assert (
        leader.events.fields_of("finished compaction hash check")["number-of-hashes-checked"] == 1
    )
    await leader.checker.check_compactions()
    assert (
        leader.events.fields_of("finished compaction hash check")["number-of-hashes-checked"] == 0
    )
    assert leader.alarms == []


async def test_peer_with_other_compact_revision_is_skipped(leader: Leader) -> None:
    leader.hashes.add(CompactionHash(50, 5, 9))
    leader.tell(2, 50)
    leader.tell(3, 51, compact_revision=4)
    await leader.checker.check_compactions()
    assert leader.alarms == []
    assert "Skipped peer's hash" in leader.events.messages
