"""What a thread says for a member while the loop is held, on a real loop that is."""

from __future__ import annotations

import asyncio
import sys
import threading
import time

import pytest

from kvorum.proto.raftpb import Message, MessageType
from kvorum.server.replication import heartbeat_thread
from kvorum.server.replication.heartbeat_thread import (
    REPORT_THRESHOLD_S,
    UNSEEN,
    HeartbeatThread,
    stall_source,
)
from tests.waiting import async_wait_until

INTERVAL_S = 0.02


class Member:
    """Ticks, and notes what was said for it."""

    def __init__(self) -> None:
        self.said: list[Message] = []
        self.holds: list[tuple[float, str]] = []
        self.is_disk_stalled = False
        self.term = 1
        self.stopping = asyncio.Event()
        self.pulse = HeartbeatThread(
            INTERVAL_S,
            build_heartbeats=lambda: [Message(MessageType.HEARTBEAT, 2, 1, self.term)],
            send=self.said.extend,
            is_disk_stalled=lambda: self.is_disk_stalled,
            stopping=self.stopping,
            on_stall=lambda took_s, by: self.holds.append((took_s, by)),
        )
        self.pulse.start()


@pytest.fixture
async def member() -> Member:
    return Member()


async def test_a_held_loop_is_spoken_for_until_it_is_back(member: Member) -> None:
    member.term = 7
    member.pulse.beat()
    time.sleep(1.0)  # noqa: ASYNC251 - this is what it is about
    said = len(member.said)
    assert said > 5
    assert {one.term for one in member.said} == {7}
    member.pulse.beat()
    ((took_s, by),) = member.holds
    assert REPORT_THRESHOLD_S < took_s < 5.0
    assert by == "other", "the work was none of ours"
    member.stopping.set()


async def test_a_member_that_can_do_nothing_is_not_spoken_for(member: Member) -> None:
    member.is_disk_stalled = True
    member.pulse.beat()
    time.sleep(0.3)  # noqa: ASYNC251
    assert not member.said
    member.stopping.set()


async def test_a_hold_without_end_is_not(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(heartbeat_thread, "STALL_S_MAX", 10 * INTERVAL_S)
    member = Member()
    member.pulse.beat()
    time.sleep(1.0)  # noqa: ASYNC251
    assert 0 < len(member.said) <= 10
    member.stopping.set()


async def test_who_stops_says_nothing_and_ends_its_thread() -> None:
    before = set(threading.enumerate())
    member = Member()
    (thread,) = set(threading.enumerate()) - before
    member.stopping.set()
    await async_wait_until(lambda: not thread.is_alive())
    assert not member.said


async def test_a_pause_of_the_whole_process_has_no_cause(member: Member) -> None:
    """As after SIGSTOP: the clock has gone on, and neither thread has done anything."""
    member.stopping.set()
    await asyncio.sleep(2 * INTERVAL_S)
    member.pulse._beat_s -= 10.0
    member.pulse.beat()
    assert member.holds[0][1] == UNSEEN


def test_a_stack_that_is_none_of_ours() -> None:
    assert stall_source(sys._getframe()) == "other"
    assert stall_source(None) == "other"
