"""The gaps between a leader's batches."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

from kvorum.runtime import clock
from kvorum.server.replication import pace
from kvorum.server.replication.pace import GAP_S_MAX, SAMPLE_S, UNCOMMITTED_MIN, Pace

pytestmark = pytest.mark.pure


class Leader:
    """A pace on a loop that waits for a core for a share of its time."""

    def __init__(self, monkeypatch, share):
        self.now_s, self.timers, self.wakes = 1.0, [], []
        loop = SimpleNamespace(time=lambda: self.now_s, call_later=lambda *a: self.timers.append(a))
        monkeypatch.setattr(asyncio, "get_running_loop", lambda: loop)
        monkeypatch.setattr(pace, "run_queue_s", lambda: share * self.now_s)
        self.pace = Pace(lambda: self.wakes.append(self.now_s))

    def send_for_a_while(self, uncommitted):
        for _ in range(20):
            self.now_s += 2 * SAMPLE_S
            assert self.pace.admits(uncommitted)


def test_starved_leader_holds_the_next_batch_for_its_share_of_the_gap(monkeypatch):
    leader = Leader(monkeypatch, share=0.5)
    leader.send_for_a_while(UNCOMMITTED_MIN)
    assert not leader.pace.admits(1)
    assert not leader.pace.admits(1000)
    ((delay_s, release),) = leader.timers
    assert delay_s == pytest.approx(GAP_S_MAX / 2, rel=0.01)
    release()  # a timer may be early
    assert leader.wakes
    assert leader.pace.admits(1)
    assert leader.pace.admits(1)


@pytest.mark.parametrize(
    ("share", "uncommitted"),
    [(1.0, UNCOMMITTED_MIN - 1), (0.0, 1000), (0.05, 1000)],
    ids=["few clients", "own core", "nearly"],
)
def test_healthy_leader_leaves_no_gap(monkeypatch, share, uncommitted):
    leader = Leader(monkeypatch, share)
    leader.send_for_a_while(uncommitted)
    assert leader.pace.admits(uncommitted)
    assert not leader.timers


def test_run_queue_time_is_that_of_the_calling_thread():
    seen = []
    before_s = clock.run_queue_s()
    thread = threading.Thread(target=lambda: seen.append(clock.run_queue_s()))
    thread.start()
    thread.join()
    assert 0 <= before_s <= clock.run_queue_s()
    assert seen[0] != before_s or before_s == 0
