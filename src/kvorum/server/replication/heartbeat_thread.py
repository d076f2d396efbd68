"""The pulse: signs of life that a member sends while its event loop is busy with one long step.

Some work must be done in one turn of the loop. For example, deleting 300,000 keys takes more than a
second. All members do this at the same time, and an election timeout is one second as well. Without
a pulse, the cluster would lose its leader at that moment.

So a thread watches the ticks of the loop. When ticks are missing, the thread sends the messages
that the next tick would have sent: a leader sends heartbeats, a follower answers them. The messages
go by POST, because every version of etcd accepts that.

The messages are safe. The loop made them at its last tick, so for the receiver they are old
messages that arrive late, and raft allows any number of those:

- A receiver that knows a higher term answers with that term.
- The commit index in a heartbeat is one that the receiver is known to have.
- No read is confirmed by such a message.
- A leader that was replaced or removed in the meantime does not stop others from following the new
  leader.

The pulse ends when the member cannot work any more: after `HOLD_S_MAX`, or at once when the loop
waits for the disk of the log. Then the others elect another leader. The thread counts its own
turns, not the time on the clock: if the whole process was paused, the loop was not busy, and the
thread sends nothing.

The thread also finds out which code keeps the loop busy: it looks at the stack of the loop's
thread. This costs a request nothing.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Final

from kvorum.clock import monotonic_s
from kvorum.proto.raftpb import Message

HOLD_S_MAX: Final = 20.0
"""How long a pulse goes on without the loop. To delete 300,000 keys takes a second; it took nine on
two cores that ten others wanted. A loop that is away for much longer will not be back."""
MISSED_TICKS: Final = 2
"""So many ticks must be missing before the thread speaks."""
TOLD_S: Final = 0.1
"""A hold is told from this on, or from a heartbeat interval on if that is longer."""
UNSEEN: Final = "unseen"
"""What held the loop, when the thread did not run either: the process was paused, or a call into C
kept the interpreter to itself."""

_APPLIER: Final = "kvorum.server.apply.applier"
_LOOP: Final = frozenset({"_run_once", "run_forever"})
"""asyncio's own functions: what is outside of them is whoever started the loop."""


class Pulse:
    """Sends a member's signs of life from a thread while the event loop is held.

    All but `_run` and `_watch` is called on the loop that is watched.

    Args:
        interval_s: how often `beat` is going to be called.
        signs: makes the messages; see `RawNode.signs_of_life`.
        send: sends messages without the loop; called on the thread, in a loop of its own.
        is_idle: whether the member can do nothing, so that another should lead.
        stopping: set when there are no more ticks because there should be none.
        told: called after a hold with how long it was, and by what.
    """

    def __init__(
        self,
        interval_s: float,
        *,
        signs: Callable[[], list[Message]],
        send: Callable[[list[Message]], None],
        is_idle: Callable[[], bool],
        stopping: asyncio.Event,
        told: Callable[[float, str], None],
    ) -> None:
        self._interval_s = interval_s
        self._make_signs = signs
        self._send = send
        self._is_idle = is_idle
        self._stopping = stopping
        self._told = told
        self._told_s = max(TOLD_S, interval_s)
        self._loop_thread = threading.get_ident()
        self._signs: list[Message] = []
        """Replaced, never changed: the thread reads it at any time."""
        self._beats = 0
        self._beat_s = monotonic_s()
        self._seen: list[str] = []
        """What the loop was at when the thread looked, since the last beat."""

    def start(self) -> None:
        """Begin to watch. The thread ends by itself, an interval after `stopping` was set."""
        self._beat_s = monotonic_s()
        threading.Thread(target=self._run, name="pulse", daemon=True).start()

    def beat(self) -> None:
        """The loop has ticked."""
        self.renew()
        self._beats += 1
        seen, self._seen = self._seen, []
        now_s = monotonic_s()
        late_s = now_s - self._beat_s - self._interval_s
        self._beat_s = now_s
        if late_s >= self._told_s:
            looked_s = len(seen) * self._interval_s
            is_seen = looked_s > min(late_s, HOLD_S_MAX) / 4  # it may be late as well
            self._told(late_s, max(set(seen), key=seen.count) if is_seen else UNSEEN)

    def renew(self) -> None:
        """The member's part is another now: what it would say has changed."""
        self._signs = self._make_signs()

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
            if missed * self._interval_s > HOLD_S_MAX:
                continue
            self._seen.append(work_of(sys._current_frames().get(self._loop_thread)))
            if missed >= MISSED_TICKS and not self._is_idle() and not self._stopping.is_set():
                self._send(self._signs)


def work_of(frame: FrameType | None) -> str:
    """What a stack of the loop's thread is at: the innermost module of ours, as `mvcc.compaction`.

    For a request of the log it is the request, as `apply.delete_range`.
    """
    found = ""
    while frame is not None and frame.f_code.co_name not in _LOOP:
        module = frame.f_globals.get("__name__", "")
        name = frame.f_code.co_name
        if module == _APPLIER and not name.startswith("_"):
            return f"apply.{name}"
        if not found and module.startswith("kvorum."):
            found = module.removeprefix("kvorum.")
        frame = frame.f_back
    return found or "other"
