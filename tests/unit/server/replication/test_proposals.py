"""Proposals that wait, on a clock that the test moves."""

import asyncio

import pytest

from kvorum.errors import NoLeaderError, RequestTimeoutError, StoppedError, TimeoutLeaderFailError
from kvorum.server.interfaces.proposal import Proposal
from kvorum.server.replication.pending import PendingTable


def waiting(table: PendingTable, data: bytes, deadline_s: float) -> asyncio.Future[bytes]:
    proposal = Proposal(lambda _: b"", None, deadline_s)
    table.add(data, proposal)
    return proposal.future()


async def test_expire_fails_only_overdue_proposals() -> None:
    table = PendingTable()
    first, second = waiting(table, b"1", 10.0), waiting(table, b"2", 10.5)
    table.expire(9.99)
    assert not first.done()
    table.expire(10.0)
    assert isinstance(first.exception(), RequestTimeoutError)
    assert not second.done()
    assert len(table) == 1
    assert table.pop(b"1", None) is None, "its entry may come yet, and nobody waits for it"
    table.expire(11.0)
    assert isinstance(second.exception(), RequestTimeoutError)
    assert len(table) == 0


async def test_fail_affects_one_proposal_only() -> None:
    table = PendingTable()
    first, second = waiting(table, b"1", 10.0), waiting(table, b"2", 10.0)
    table.fail(b"1", NoLeaderError())
    table.fail(b"unknown", NoLeaderError())
    with pytest.raises(NoLeaderError):
        await first
    assert not second.done()


async def test_new_term_fails_exactly_proposals_sent_before_it() -> None:
    table = PendingTable()
    old, answered, new, queued = (waiting(table, b"%d" % n, 10.0) for n in range(4))
    table.mark_sent(b"0", 4)
    table.mark_sent(b"1", 4)
    assert [table.mark_sent(data, 5) for data in (b"2", b"expired")] == [True, False]
    table.pop(b"1").end()
    table.fail_before(4)
    assert len(table) == 3
    table.fail_before(5)
    with pytest.raises(TimeoutLeaderFailError):
        await old
    assert await answered == b""
    assert not new.done()
    assert not queued.done()


async def test_fail_all_skips_cancelled_proposals() -> None:
    table = PendingTable()
    left, stays = waiting(table, b"1", 10.0), waiting(table, b"2", 10.0)
    left.cancel()
    table.fail_all(StoppedError())
    with pytest.raises(StoppedError):
        await stays
    assert left.cancelled()
    assert len(table) == 0
