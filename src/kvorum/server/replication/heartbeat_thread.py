"""The heartbeat thread: keeps a member's Raft heartbeats going while its event loop is blocked.

Some work must be done in one event loop iteration. Deleting 300,000 keys takes over a second, on
all members at once, and the election timeout is one second too. Without this thread the cluster
would lose its leader at that moment.

The thread watches the loop's ticks. When they stop, it sends what the next tick would have sent:
heartbeats on a leader, heartbeat responses on a follower. They go by pipeline (POST), which every
etcd version accepts.

This is safe. The loop built the messages at its last tick, so they are merely delayed duplicates,
which Raft tolerates:

- A receiver with a higher term responds with that term.
- A heartbeat's commit index is one that the receiver is known to have.
- They confirm no ReadIndex request.
- A leader that was replaced or removed meanwhile cannot keep others from following the new one.

The thread stops sending when the member cannot make progress: after `STALL_S_MAX`, or when a
stalled disk would make it withdraw. The others then elect a new leader. It counts its own
wake-ups, not clock time: if the whole process was paused, the loop was not busy and nothing is
sent.

The thread also samples the loop's stack to attribute the stall, at no cost to requests.
"""

import asyncio
import threading
from collections.abc import Callable
from sys import _current_frames
from types import FrameType
from typing import Final

from kvorum.proto.raftpb import Message
from kvorum.runtime.clock import monotonic_s

STALL_S_MAX: Final = 20.0
"""The longest stall that is bridged.

Deleting 300,000 keys takes one second, or nine on an overloaded machine. A loop that is blocked
much longer will not recover.
"""
MISSED_TICKS: Final = 2
"""Missed ticks before the thread starts to send."""
REPORT_THRESHOLD_S: Final = 0.1
"""The shortest stall that is reported, unless the heartbeat interval is longer."""
UNSEEN: Final = "unseen"
"""The source of a stall during which the thread did not run either: the process was paused, or a C
call held the GIL.
"""

_APPLIER: Final = "kvorum.server.apply.applier"
_LOOP: Final = frozenset({"_run_once", "run_forever"})
"""asyncio's own frames. Those above them belong to whoever started the loop."""


class HeartbeatThread:
    """Sends heartbeats from a thread while the event loop is blocked.

    All methods but `_run` and `_watch` are called on the watched loop.

    Args:
        interval_s: the interval at which `beat` is called.
        build_heartbeats: builds the messages; see `RawNode.heartbeat_messages`.
        send: sends messages; called on the thread, in its own event loop.
        is_disk_stalled: returns whether a WAL fsync is stuck, so that another member should lead.
        stopping: set when ticks stop because of a shutdown.
        on_stall: called after a stall, with its duration and source.
    """

    def __init__(
        self,
        interval_s: float,
        *,
        build_heartbeats: Callable[[], list[Message]],
        send: Callable[[list[Message]], None],
        is_disk_stalled: Callable[[], bool],
        stopping: asyncio.Event,
        on_stall: Callable[[float, str], None],
    ) -> None:
        self._interval_s = interval_s
        self._build_heartbeats = build_heartbeats
        self._send = send
        self._is_disk_stalled = is_disk_stalled
        self._stopping = stopping
        self._on_stall = on_stall
        self._report_threshold_s = max(REPORT_THRESHOLD_S, interval_s)
        self._loop_thread = threading.get_ident()
        self._heartbeats: list[Message] = []
        """Replaced, never mutated: the thread may read it at any time."""
        self._beats = 0
        self._beat_s = monotonic_s()
        self._samples: list[str] = []
        """Stack samples of the loop since the last beat."""

    def start(self) -> None:
        """Start the thread. It exits one interval after `stopping` is set."""
        self._beat_s = monotonic_s()
        threading.Thread(target=self._run, name="raft-heartbeat", daemon=True).start()

    def release(self) -> None:
        """Let go of the stopped server, which a repair frees before the thread has ended."""
        self._build_heartbeats = list
        self._send = lambda _messages: None
        self._is_disk_stalled = lambda: False
        self._on_stall = lambda _took_s, _source: None

    def beat(self) -> None:
        """Record a tick of the loop, and report a stall if it came late."""
        self.rebuild()
        self._beats += 1
        samples, self._samples = self._samples, []
        now_s = monotonic_s()
        late_s = now_s - self._beat_s - self._interval_s
        self._beat_s = now_s
        if late_s >= self._report_threshold_s:
            polled_s = len(samples) * self._interval_s
            # The thread may have been delayed too. Its samples must cover a quarter of the stall.
            is_sampled = polled_s > min(late_s, STALL_S_MAX) / 4
            self._on_stall(late_s, max(samples, key=samples.count) if is_sampled else UNSEEN)

    def rebuild(self) -> None:
        """Rebuild the messages, after a tick or a change of role."""
        self._heartbeats = self._build_heartbeats()

    # On the thread.

    def _run(self) -> None:
        asyncio.run(self._watch())

    async def _watch(self) -> None:
        missed, beats = 0, self._beats
        while not self._stopping.is_set():
            await asyncio.sleep(self._interval_s)
            if self._beats != beats:
                missed, beats = 0, self._beats
                continue
            missed += 1
            if missed * self._interval_s > STALL_S_MAX:
                continue
            self._samples.append(stall_source(_current_frames().get(self._loop_thread)))
            if (
                missed >= MISSED_TICKS
                and not self._is_disk_stalled()
                and not self._stopping.is_set()
            ):
                self._send(self._heartbeats)


def stall_source(frame: FrameType | None) -> str:
    """Name the code that a stack is in: the innermost Kvorum module, such as `mvcc.compaction`.

    While an entry is applied, name the request instead, such as `apply.delete_range`.
    """
    innermost = ""
    while frame is not None and frame.f_code.co_name not in _LOOP:
        module = frame.f_globals.get("__name__", "")
        name = frame.f_code.co_name
        if module == _APPLIER and not name.startswith("_"):
            return f"apply.{name}"
        if not innermost and module.startswith("kvorum."):
            innermost = module.removeprefix("kvorum.")
        frame = frame.f_back
    return innermost or "other"
