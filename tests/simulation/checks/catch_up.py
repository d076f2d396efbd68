"""Checks the watches of a `Replay`, whose limits are drawn for each.

A seed's watchers catch up a few times, under one set of limits. So a response, a window or a round
would seldom end within a revision, or next to a stalled stream.
"""

from collections.abc import Sequence
from random import Random

from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.checks.replay import Replay
from tests.simulation.checks.watches import Watch
from tests.simulation.model.model import Model
from tests.simulation.world.timeline import describe

WATCHES = 4
ROUNDS_MAX = 20_000
SPANS = ((b"\0", b"\0"), (b"k", b"l"), (b"k1", b"\0"), (b"k1", b""))


class _Sink:
    """Keeps each response with the compact revision of its time, and is full now and then."""

    def __init__(self, replay: Replay, rng: Random) -> None:
        self.responses: list[tuple[rpc.WatchResponse, int]] = []
        self._replay, self._rng, self._full_chance = replay, rng, rng.choice((0, 0.3))

    def send(self, message: bytes) -> bool:
        response = rpc.WatchResponse.FromString(message)
        self.responses.append((response, self._replay.compact_revision))
        return self._rng.random() >= self._full_chance

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        return self.send(b"".join(parts))


def _draw_request(replay: Replay, rng: Random) -> rpc.WatchCreateRequest:
    key, range_end = rng.choice(SPANS)
    return rpc.WatchCreateRequest(
        key=key,
        range_end=range_end,
        start_revision=rng.randint(replay.oldest, rng.choice((replay.revision, replay.newest))),
        prev_kv=rng.random() < 0.3,
        fragment=rng.random() < 0.3,
        progress_notify=rng.random() < 0.3,
        filters=rng.choice(((), (), (), (0,), (1,))),
    )


def find_problem(replay: Replay, model: Model, rng: Random) -> str | None:
    """Return how the responses to some new watches differ from the model's, if they do."""
    hub, sink, watches = replay.hub, _Sink(replay, rng), {}
    streams = [hub.new_stream(sink, client=rng.randrange(3)) for _ in range(rng.randint(1, 3))]
    for watch_id in range(1, WATCHES + 1):
        request, stream = _draw_request(replay, rng), rng.choice(streams)
        request.watch_id = watch_id
        watches[watch_id] = Watch(model, request)
        stream.handle(rpc.WatchRequest(create_request=request))
        for _ in range(rng.randrange(8)):
            rng.choices((replay.step, stream.writable, hub.progress_round), (8, 1, 1))[0]()
    while replay.revision < replay.newest:
        replay.step()
    for _ in range(ROUNDS_MAX):
        if not any(stream.unsynced or stream.stalled for stream in streams):
            break
        if not hub.sync_round():
            rng.choice(streams).writable()
    else:
        return f"never syncs its watchers, with {hub.limits}"
    for response, compacted in sink.responses:
        watch = watches[response.watch_id]
        if not (response.created or _accepts(watch, response, compacted)):
            due = watch.missing(response.header.revision)
            return describe(watch.request, "got", *watch.fragments, response, "and not", *due)
    for watch in watches.values():
        if not watch.has_ended and (owed := watch.owed(replay.newest)):
            return describe(watch.request, "never got", *owed)
    return None


def _accepts(watch: Watch, response: rpc.WatchResponse, compacted: int) -> bool:
    """Return whether a response may come next, and if so advance the watch."""
    if watch.has_ended:
        return False
    if response.canceled:
        watch.has_ended = True
        return watch.next_revision < response.compact_revision == compacted
    if response.fragment:
        watch.fragments += response.events
        return True
    events = [*watch.fragments, *response.events]
    last = events[-1].kv.mod_revision if events else response.header.revision  # or progress
    if last + 1 < watch.next_revision or not watch.is_complete(events, last):
        return False
    watch.next_revision, watch.fragments = last + 1, []
    return True
