"""When `Election.run` campaigns again, returns and raises."""

from __future__ import annotations

import asyncio
import threading

import pytest

from kvorum import (
    AsyncEtcd,
    AsyncHold,
    ClientClosedError,
    Etcd,
    Hold,
    LockLostError,
    LockTimeoutError,
    NoSpaceError,
)
from kvorum.errors import AnswerTooLargeError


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


@pytest.mark.parametrize("error", [ValueError(), LockLostError(), KeyboardInterrupt()])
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


def test_run_returns_if_lead_has_resigned_itself(etcd: Etcd) -> None:
    assert etcd.election("e", "me").run(lambda hold: hold.release() or "done") == "done"


def test_run_raises_for_a_bad_lead_a_timeout_and_a_closed_client(etcd: Etcd) -> None:
    for lead in (None, asyncio.sleep):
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
