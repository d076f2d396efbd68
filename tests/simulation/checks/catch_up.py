"""Has a watch hub of its own read a member's recent history, with limits drawn for each reading.

A seed's watchers catch up a few times, under one set of limits. So a response, a window or a round
would seldom end within a revision, or next to a stalled stream.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from kvorum.mvcc.watch.hub import WatchHub
from kvorum.mvcc.watch.interfaces import WatchLimits
from kvorum.proto import rpc_pb2 as rpc
from kvorum.server.apply.state import State
from tests.simulation.checks.watches import Watch
from tests.simulation.model.model import Model
from tests.simulation.world.timeline import describe

REVISIONS_MAX = 12
WATCHES = 3
ROUNDS_MAX = 20_000
SPANS = ((b"\0", b"\0"), (b"k", b"l"), (b"k1", b"\0"), (b"k1", b""))


class _Sink:
    """Keeps the responses, and is full now and then."""

    def __init__(self, rng: Random) -> None:
        self.responses: list[rpc.WatchResponse] = []
        self._rng, self._full_chance = rng, rng.choice((0, 0.3))

    def send(self, message: bytes) -> bool:
        self.responses.append(rpc.WatchResponse.FromString(message))
        return self._rng.random() >= self._full_chance

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        return self.send(b"".join(parts))


def _draw_limits(rng: Random) -> WatchLimits:
    sizes = ("fragment_bytes_max", "response_bytes_max", "window_bytes_max", "read_bytes_max")
    limits = {name: int(2 ** rng.uniform(6, 12)) for name in sizes}
    limits |= {"rows_per_round_max": rng.randint(1, 20), "work_per_round_max": rng.randint(1, 99)}
    return WatchLimits(**{name: one for name, one in limits.items() if rng.random() < 0.5})


def find_problem(state: State, model: Model, rng: Random) -> str | None:
    """Return how the events of some new watches differ from the model's, if they do."""
    newest = state.store.revision
    oldest = max(1, state.store.compact_revision, newest - REVISIONS_MAX)
    hub, sink = WatchHub(state.store, header=state.headers.at, limits=_draw_limits(rng)), _Sink(rng)
    stream, watches = hub.new_stream(sink), []
    for _ in range(WATCHES):
        key, range_end = rng.choice(SPANS)
        request = rpc.WatchCreateRequest(
            key=key,
            range_end=range_end,
            start_revision=rng.randint(oldest, newest),
            prev_kv=rng.random() < 0.3,
            fragment=rng.random() < 0.3,
            filters=rng.choice(((), (), (), (0,), (1,))),
        )
        watches.append(Watch(model, request))
        stream.handle(rpc.WatchRequest(create_request=request))
    for _ in range(ROUNDS_MAX):
        if not (stream.unsynced or stream.stalled):
            break
        if not hub.sync_round():
            stream.writable()
    else:
        return f"never syncs its watchers, with {hub.limits}"
    for response in sink.responses:
        watch = watches[response.watch_id]
        watch.fragments += response.events
        if response.events and not response.fragment:
            events, last = watch.fragments, response.events[-1].kv.mod_revision
            if not watch.is_complete(events, last):
                return describe(watch.request, "got", *events, "and not", *watch.missing(last))
            watch.next_revision, watch.fragments = last + 1, []
    for watch in watches:
        if owed := watch.owed(newest):
            return describe(watch.request, "never got", *owed)
    return None
