"""Has the wait queue of a lock follow a `Replay`, with the workload's keys as its participants.

A seed's contenders seldom wait on a member whose watch is compacted, which makes the queue read
its keys again.
"""

import asyncio
from collections.abc import Callable
from random import Random
from types import SimpleNamespace

from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.server.concurrency.queue import Queue, Turn
from tests.simulation.checks.catch_up import ROUNDS_MAX
from tests.simulation.checks.replay import Replay
from tests.simulation.model.model import Model
from tests.simulation.model.model_keys import find, read
from tests.simulation.world.timeline import describe

WAITERS = 5
PARTICIPANTS = rpc.RangeRequest(key=b"k", range_end=b"l")


class _Member:
    """Serves a queue the participants in place of its prefix, which few keys would have."""

    def __init__(self, replay: Replay, model: Model) -> None:
        self._replay, self._model = replay, model

    def range(self, request: rpc.RangeRequest) -> bytes:
        request.MergeFrom(PARTICIPANTS)
        response = read(self._model.keys[self._replay.revision], request)
        response.header.revision = self._replay.revision
        return response.SerializeToString()

    def new_watch_stream(self, queue: Queue) -> SimpleNamespace:
        stream = self._replay.hub.new_stream(queue)

        def handle(request: rpc.WatchRequest) -> None:
            create = request.create_request
            create.key, create.range_end = PARTICIPANTS.key, PARTICIPANTS.range_end
            stream.handle(request)

        return SimpleNamespace(handle=handle, close=stream.close)


def find_problem(replay: Replay, model: Model, rng: Random) -> str | None:
    """Return a waiter whose turn the model's keys contradict, if there is one."""
    queue, soon = Queue(_Member(replay, model), b"k/"), list[Callable[[], None]]()
    queue._loop = SimpleNamespace(create_future=asyncio.Future, call_soon=soon.append)
    waiters: list[tuple[KeyValue, Turn]] = []
    for _ in range(WAITERS):
        # Its key may be gone already, or the queue may have yet to hear of it.
        revision = rng.randint(max(replay.oldest, replay.revision - 2), replay.revision)
        if queued := find(model.keys[revision], PARTICIPANTS):
            kv = rng.choice(queued)
            waiters.append((kv, queue.wait(kv.key, kv.create_revision)))
        for _ in range(rng.randrange(4)):
            (soon.pop() if soon else rng.choice((replay.step, replay.install_snapshot)))()
    for _ in range(ROUNDS_MAX):
        if soon:
            soon.pop()()
        elif replay.revision < replay.newest:
            replay.step()
        elif not (replay.hub.sync_round() or soon):
            break
    for kv, turn in waiters:
        if not _is_right(model, range(replay.oldest, replay.newest + 1), kv, turn):
            return describe("has", repr(turn), "for", kv, f"at revision {replay.newest}")
    return None


def _is_right(model: Model, revisions: range, kv: KeyValue, turn: Turn) -> bool:
    def exists(revision: int) -> bool:
        return model.keys[revision].get(kv.key, KeyValue()).create_revision == kv.create_revision

    def is_first(revision: int) -> bool:
        queued = find(model.keys[revision], PARTICIPANTS)
        return exists(revision) and kv.create_revision == min(one.create_revision for one in queued)

    if not turn.done():
        return exists(revisions[-1]) and not is_first(revisions[-1])
    return any(map(is_first, revisions)) if turn.result() else not exists(revisions[-1])
