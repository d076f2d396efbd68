"""Which keys under the name of a lock or an election block it."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing

import pytest

from kvorum import AsyncEtcd, Etcd, LockLostError, LockTimeoutError
from kvorum.client import pages
from kvorum.errors import NotElectionLeaderError
from tests.support.waiting import TIMEOUT_S, wait_until


def test_election_with_the_leaders_own_key_is_handed_over(any_etcd: Etcd) -> None:
    etcd = any_etcd
    with ThreadPoolExecutor() as threads, etcd.watch_leader("e") as leaders:
        with etcd.election("e", "a") as hold:
            etcd.put("e/last-run", "12:00", guard=hold)
            second = threads.submit(etcd.election("e", "b").campaign, timeout_s=TIMEOUT_S)
            wait_until(lambda: etcd.count("e/") == 3)
            with pytest.raises(LockTimeoutError):
                etcd.lock("e").acquire(timeout_s=0)
            assert not second.done()
        with second.result():
            assert etcd.leader("e") == "b"
        assert etcd.leader("e") is None
        assert [leaders.poll(TIMEOUT_S).value for _ in range(3)] == ["a", "b", ""]


def test_lock_behind_pages_of_other_keys_is_taken_at_once_and_excludes(any_etcd, monkeypatch):
    etcd = any_etcd
    monkeypatch.setattr(pages, "PAGE_KEYS", 2)
    etcd.transaction(success=[etcd.transactions.put(f"jobs/!{n}", "") for n in range(20)])
    with etcd.lock("jobs/report"), etcd.lock("jobs/"), etcd.lock("jobs", timeout_s=0):
        etcd.put("jobs/newer", "")
        for timeout_s in (0, 0.1):
            with pytest.raises(LockTimeoutError):
                etcd.lock("jobs").acquire(timeout_s=timeout_s)


@pytest.mark.parametrize(
    "key",
    ["e/694d", "e/write/1799506425000000000", "e/sub/694d", "e/x{:x}", "e/sub/x{:x}", "e/{:x}"],
)
def test_key_on_a_lease_blocks_like_any_holder(any_etcd: Etcd, key: str) -> None:
    """The first two are those of Go's `ResumeElection` and `RWMutex`."""
    etcd = any_etcd
    etcd.put("e/last-run", "12:00")
    with etcd.lease(60) as lease:
        etcd.put(key.format(lease.id), "other", lease=lease)
        with pytest.raises(LockTimeoutError):
            etcd.lock("e").acquire(timeout_s=0.05)
        with etcd.watch_leader("e") as leaders:
            assert etcd.leader("e") == leaders.poll(TIMEOUT_S).value == "other"


def test_waiter_goes_on_when_the_key_before_it_loses_its_lease(etcd: Etcd, caplog) -> None:
    etcd.put("cfg/a", "1", ttl_s=600)
    with ThreadPoolExecutor() as threads:
        waiter = threads.submit(etcd.lock("cfg").acquire, timeout_s=TIMEOUT_S)
        wait_until(lambda: "cfg/a'" in caplog.text)
        etcd.put("cfg/a", "2")
        assert waiter.result().is_held


def test_holder_whose_key_loses_its_lease_has_lost_the_lock(etcd: Etcd) -> None:
    hold = etcd.lock("job").acquire()
    with ThreadPoolExecutor() as threads:
        lost = threads.submit(hold.wait_lost, TIMEOUT_S)
        etcd.put(*etcd.get_keys("job/"), "")
        assert lost.result()
    with pytest.raises(LockLostError):
        hold.release()


def test_holder_whose_key_loses_its_lease_cannot_write_beside_the_next(any_etcd: Etcd) -> None:
    etcd = any_etcd
    first = etcd.lock("job").acquire()
    etcd.put(*etcd.get_keys("job/"), "")
    with etcd.lock("job", timeout_s=0) as second:
        etcd.put("state", "second", guard=second)
        with pytest.raises(LockLostError):
            etcd.put("state", "first", guard=first)
        writes = [etcd.transactions.put(f"other/{number}", "") for number in range(126)]
        etcd.transaction(success=writes, guard=second)
    assert etcd.get("state") == "second"


async def test_leader_whose_key_loses_its_lease_cannot_proclaim_it_back(endpoint: str) -> None:
    async with AsyncEtcd(endpoint) as etcd, etcd.client.session() as session:
        hold = await session.election(b"e").campaign(b"first")
        await etcd.put(hold.key, "")
        async with etcd.election("e", "second"):
            with pytest.raises(NotElectionLeaderError):
                await hold.proclaim(b"again")
            assert await etcd.leader("e") == "second"


def test_watch_of_a_leader_does_not_decode_other_keys(etcd: Etcd, endpoint: str) -> None:
    with Etcd(endpoint, encoding="utf-16-le") as wide, wide.watch_leader("e") as leaders:
        etcd.put(b"e\0/state", b"odd")
        with wide.election("e", "me"):
            assert leaders.poll(TIMEOUT_S).value == "me"


async def test_election_of_a_session_skips_other_keys(endpoint: str, etcd: Etcd) -> None:
    etcd.put("e/before", "1")
    async with (
        asyncio.timeout(TIMEOUT_S),
        AsyncEtcd(endpoint) as client,
        client.client.session() as session,
        aclosing(session.election(b"e").observe()) as leaders,
    ):
        election, first = session.election(b"e"), asyncio.ensure_future(anext(leaders))
        assert await election.leader() is None
        await client.put("e/after", "2")
        await election.campaign(b"me")
        assert (await first).kvs[0].value == (await election.leader()).value == b"me"
