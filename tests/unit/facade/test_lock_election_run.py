"""When `Election.run` campaigns again, returns and raises."""

import asyncio
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvorum import (
    AsyncEtcd,
    AsyncHold,
    ClientClosedError,
    ClusterRestoredError,
    Etcd,
    FutureRevisionError,
    Hold,
    LeaseNotFoundError,
    LockLostError,
    LockTimeoutError,
    NoSpaceError,
)
from kvorum.errors import AnswerTooLargeError
from kvorum.facade import election as election_module
from tests.support.waiting import async_wait_until, wait_until


def test_run_campaigns_again_until_lead_returns_with_its_hold(any_etcd: Etcd) -> None:
    def lead(hold: Hold) -> int:
        assert (threading.current_thread(), etcd.leader("e")) == (caller, "me")
        holds.append(hold)
        if len(holds) == 1:
            raise NoSpaceError
        if len(holds) < 4:
            etcd.delete_prefix("e/")  # in the second term, `lead` does not notice
        if len(holds) == 3:
            etcd.put("a", "stale", guard=hold)
        return len(holds)

    etcd, holds, caller = any_etcd, [], threading.current_thread()
    assert etcd.election("e", "me").run(lead) == 4
    assert not etcd.count("")


@pytest.mark.parametrize("error", [ValueError(), KeyboardInterrupt()])
def test_other_error_of_lead_resigns_and_propagates(etcd: Etcd, error: BaseException) -> None:
    def lead(_: Hold) -> None:
        raise error

    with pytest.raises(type(error)):
        etcd.election("e", "me").run(lead)
    assert etcd.leader("e") is None


@pytest.mark.parametrize(
    "error", [AnswerTooLargeError(), ExceptionGroup("", [NoSpaceError(), AnswerTooLargeError()])]
)
def test_run_does_not_repeat_a_write_whose_answer_is_too_large(
    etcd: Etcd, error: Exception
) -> None:
    def lead(_: Hold) -> None:
        if errors:
            raise errors.pop()

    errors = [error]
    with pytest.raises(type(error)):
        etcd.election("e", "me").run(lead)


@pytest.mark.parametrize(
    "kind", [LockLostError, LeaseNotFoundError, ClusterRestoredError, FutureRevisionError]
)
def test_new_term_follows_an_error_that_it_cures(etcd: Etcd, kind: type, caplog) -> None:
    def lead(hold: Hold) -> None:
        tokens.append(hold.token)
        if len(tokens) == 1:
            raise ExceptionGroup("", [kind()])

    tokens: list[int] = []
    etcd.election("e", "me").run(lead)
    assert tokens[0] < tokens[1]
    assert f"campaigns again: {kind.text}" in caplog.text


def test_leader_keeps_its_key_after_a_transient_error_but_not_its_hold(any_etcd: Etcd) -> None:
    def lead(hold: Hold) -> None:
        holds.append(hold)
        if len(holds) == 1:
            waits.append(threads.submit(hold.wait_lost))
            raise NoSpaceError
        old = holds[0]
        assert (old.token, old.is_held, waits[0].result(30)) == (hold.token, False, True)
        with pytest.raises(LockLostError):
            etcd.put("a", "stale", guard=old)
        old.release()
        etcd.put("a", "new", guard=hold)

    etcd, holds, waits = any_etcd, [], []
    with ThreadPoolExecutor() as threads:
        etcd.election("e", "me").run(lead)
    assert etcd.get_prefix("") == {"a": "new"}


@pytest.mark.parametrize("writes", [False, True])
async def test_leader_that_only_fails_gives_way(client: AsyncEtcd, writes: bool) -> None:
    async def fail(hold: AsyncHold) -> None:
        began.set()
        if writes:
            await client.put("a", "1", guard=hold)
        raise NoSpaceError

    began, election = asyncio.Event(), client.election("e", "failing", ttl_s=2)
    task = asyncio.create_task(election.run(fail))
    await began.wait()
    async with await client.election("e", "other").campaign(timeout_s=30):
        election.stop()
        assert await task is None


def test_stopped_follower_returns_and_leaves_the_queue(any_etcd: Etcd) -> None:
    etcd, election = any_etcd, any_etcd.election("e", "me")
    with etcd.election("e", "other"), ThreadPoolExecutor() as threads:
        running = threads.submit(election.run, pytest.fail)
        wait_until(lambda: etcd.count("e/") == 2)
        election.stop()
        assert running.result(30) is None
        wait_until(lambda: etcd.count("e/") == 1)
    assert election.run(pytest.fail) is None


async def test_candidate_stops_without_a_cluster(tmp_path) -> None:
    async with AsyncEtcd(f"unix://{tmp_path}/none", timeout_s=600) as client:
        election = client.election("e", "me")
        asyncio.get_running_loop().call_soon(election.stop)
        async with asyncio.timeout(30):
            assert await election.run(pytest.fail) is None


def test_leader_that_a_signal_stops_writes_until_lead_has_ended(etcd: Etcd) -> None:
    def lead(hold: Hold) -> str:
        threading.Timer(0.05, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1)).start()
        assert (hold.wait_lost(30), hold.is_held) == (True, False)
        etcd.put("a", "last", guard=hold)
        return etcd.leader("e")

    election = etcd.election("e", "me")
    before = signal.signal(signal.SIGUSR1, lambda *_: election.stop())
    try:
        assert election.run(lead) == "me"
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert etcd.get_prefix("") == {"a": "last"}


async def test_waiting_lead_is_cancelled_after_a_loss_and_awaited(client, monkeypatch) -> None:
    async def lead(hold: AsyncHold) -> str:
        if steps:
            await hold.release()
            await asyncio.sleep(0.1)  # its own release is no loss
            return "done"
        try:
            steps.append("waits")
            await asyncio.Event().wait()
        finally:
            steps.append(await client.count("e/"))

    monkeypatch.setattr(election_module, "CANCEL_AFTER_S", 0.01)
    steps: list = []
    task = asyncio.create_task(client.election("e", "me").run(lead))
    await async_wait_until(lambda: steps)
    await client.delete_prefix("e/")
    assert (await task, steps) == ("done", ["waits", 0])


def test_run_returns_if_lead_has_resigned_itself(etcd: Etcd) -> None:
    assert etcd.election("e", "me").run(lambda hold: hold.release() or "done") == "done"


def test_run_raises_for_a_bad_lead_a_timeout_and_a_closed_client(etcd: Etcd) -> None:
    for lead in (None, asyncio.sleep, lambda _: asyncio.sleep(0)):
        with pytest.raises(TypeError, match="lead must be"):
            etcd.election("e", "me").run(lead)
    with etcd.election("e", "other"), pytest.raises(LockTimeoutError):
        etcd.election("e", "me", timeout_s=0).run(print)
    with pytest.raises(ClientClosedError):
        etcd.election("e", "me").run(lambda _: etcd.close())


async def test_errors_of_a_task_group_pass_only_if_all_do(client: AsyncEtcd) -> None:
    async def lead(_: AsyncHold) -> None:
        raise ExceptionGroup("", errors.pop())

    errors = [[NoSpaceError(), ValueError()], [NoSpaceError()]]
    with pytest.raises(ExceptionGroup):
        await client.election("e", "me").run(lead)
    assert not errors


async def test_hold_that_was_seen_lost_stays_lost_after_a_late_renewal(client: AsyncEtcd) -> None:
    async def lead(hold: AsyncHold) -> None:
        holds.append(hold)
        if len(holds) == 1:
            keep_alive = hold._claim._lease.keep_alive
            ends_s, keep_alive.ends_s = keep_alive.ends_s, 0
            assert not hold.is_held
            keep_alive.ends_s = ends_s
            with pytest.raises(LockLostError):
                await client.put("a", "stale", guard=hold)
            async with asyncio.timeout(10):
                assert await hold.wait_lost()

    holds: list[AsyncHold] = []
    await client.election("e", "me").run(lead)
    assert len(holds) == 2
