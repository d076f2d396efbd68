"""The heartbeat thread, beside an event loop that the tests block."""

import asyncio
import sys
import threading
from collections.abc import Iterator

import pytest

from kvorum.proto.raftpb import Message, MessageType
from kvorum.server.replication import heartbeat_thread
from kvorum.server.replication.heartbeat_thread import (
    REPORT_THRESHOLD_S,
    UNSEEN,
    HeartbeatThread,
    stall_source,
)
from tests.support.server.members import Clock
from tests.support.waiting import wait_until

INTERVAL_S = 0.02


class CountedEvent(asyncio.Event):
    """Counts calls of `is_set`. The thread makes one or two each time it wakes up."""

    checks = 0

    def is_set(self) -> bool:
        self.checks += 1
        return super().is_set()


class Member:
    """Owns a heartbeat thread, not yet started, and records what it sends and reports."""

    def __init__(self) -> None:
        self.sent: list[Message] = []
        self.stalls: list[tuple[float, str]] = []
        self.is_disk_stalled = False
        self.term = 1
        self.stopping = CountedEvent()
        self.thread = HeartbeatThread(
            INTERVAL_S,
            build_heartbeats=lambda: [Message(MessageType.HEARTBEAT, 2, 1, self.term)],
            send=self.sent.extend,
            is_disk_stalled=lambda: self.is_disk_stalled,
            stopping=self.stopping,
            on_stall=lambda took_s, source: self.stalls.append((took_s, source)),
        )
        self.thread.beat()


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(heartbeat_thread, "monotonic_s", clock)
    return clock


@pytest.fixture
def member(clock: Clock) -> Iterator[Member]:
    member = Member()
    yield member
    member.stopping.set()


async def test_blocked_loop_sends_last_heartbeats_and_reports_stall(
    member: Member, clock: Clock
) -> None:
    member.term = 7
    member.thread.beat()
    member.thread.start()
    wait_until(lambda: len(member.sent) > 5)  # blocks the loop
    assert {message.term for message in member.sent} == {7}
    clock.now_s += INTERVAL_S + 2 * REPORT_THRESHOLD_S
    member.thread.beat()
    assert member.stalls == [(pytest.approx(2 * REPORT_THRESHOLD_S), "other")]


async def test_stalled_disk_suppresses_heartbeats(member: Member) -> None:
    member.is_disk_stalled = True
    member.thread.start()
    wait_until(lambda: member.stopping.checks > 10)
    assert not member.sent


async def test_heartbeats_stop_after_longest_stall(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(heartbeat_thread, "STALL_S_MAX", 10 * INTERVAL_S)
    member.thread.start()
    wait_until(lambda: member.stopping.checks > 40)
    assert 0 < len(member.sent) <= 10


async def test_stopping_ends_thread_without_heartbeats(member: Member) -> None:
    before = set(threading.enumerate())
    member.is_disk_stalled = True
    member.thread.start()
    (thread,) = set(threading.enumerate()) - before
    member.stopping.set()
    member.is_disk_stalled = False
    wait_until(lambda: not thread.is_alive())
    assert not member.sent


async def test_process_pause_is_reported_as_unseen(member: Member, clock: Clock) -> None:
    """As after SIGSTOP: the clock has advanced, and neither thread has run."""
    clock.now_s += 10.0
    member.thread.beat()
    assert member.stalls[0][1] == UNSEEN


def test_stall_source_outside_kvorum_is_other() -> None:
    assert stall_source(sys._getframe()) == "other"
    assert stall_source(None) == "other"
