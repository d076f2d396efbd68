"""Checks the responses of one watch stream: each watch gets its events once, and in order."""

from collections import deque
from collections.abc import Sequence

from kvorum import errors
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.kv_pb2 import Event
from tests.simulation.checks import refusals
from tests.simulation.checks.access import Visit
from tests.simulation.checks.divergence import is_superseded
from tests.simulation.clients.client import Call
from tests.simulation.model import answers
from tests.simulation.model.model import Model
from tests.simulation.model.model_auth import READ
from tests.simulation.model.model_keys import FROM_KEY, is_within
from tests.simulation.situations import situation
from tests.simulation.world.timeline import describe
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine

NO_ID = -1
CAUGHT_UP = situation("a watcher gets several revisions from the history", pairs=True)
OVERTAKEN = situation("a compaction overtakes a watcher that has had events")
FRAGMENTED = situation("a revision's events come in fragments")
DENIED = situation("a watch is denied")


class Watch:
    """Attributes:
    next_revision: the first revision that it has not received; 0 until it is known.
    """

    def __init__(self, model: Model, request: rpc.WatchCreateRequest) -> None:
        self.request = request
        self.next_revision = request.start_revision
        self.fragments: list[Event] = []
        self.has_events = self.has_ended = False
        self._model = model
        self._span = rpc.RangeRequest(key=request.key or b"\0", range_end=request.range_end)
        filters = {request.NOPUT: Event.PUT, request.NODELETE: Event.DELETE}
        self._unwanted = {filters[one] for one in request.filters}

    def missing(self, revision: int) -> list[Event]:
        """Return the events up to `revision` that it has not received."""
        first = max(self.next_revision, self._model.first_revision)
        return [
            one
            for events in self._model.events[first : revision + 1]
            for one in events
            if one.type not in self._unwanted and is_within(one.kv.key, self._span)
        ]

    def is_complete(self, events: Sequence[Event], revision: int) -> bool:
        """Return whether these are all of its events up to a revision."""
        expected = [one for one in self.missing(revision) if not self._is_lost(one, events)]
        return len(events) == len(expected) and all(
            map(self._matches, events, expected, strict=True)
        )

    def owed(self, revision: int) -> list[Event]:
        """Like `missing`, without what a compaction may have deleted."""
        return [one for one in self.missing(revision) if not self._is_lost(one, ())]

    def _is_lost(self, event: Event, received: Sequence[Event]) -> bool:
        """Of the compact revision itself, a key keeps only its last event; in 3.4 no tombstone."""
        model, revision = self._model, event.kv.mod_revision
        if revision > model.now.compacted or any(one.kv == event.kv for one in received):
            return False
        is_dropped = model.may_run_3_4 and event.type == Event.DELETE
        return is_dropped or is_superseded(model, event, revision)

    def _matches(self, event: Event, expected: Event) -> bool:
        if event.HasField("prev_kv"):
            return self.request.prev_kv and event == expected
        is_compacted = event.kv.mod_revision <= self._model.now.compacted
        is_due = self.request.prev_kv and expected.HasField("prev_kv") and not is_compacted
        return not is_due and (event.type, event.kv) == (expected.type, expected.kv)


class Watches:
    """One stream's watches. Report each request to `sending`, and each response to `check`.

    Attributes:
        by_id: those that the member knows. A compacted one keeps its ID until it is cancelled.
    """

    def __init__(self, sim: Simulation, machine: Machine, token: bytes | None) -> None:
        self.by_id: dict[int, Watch] = {}
        self._sim, self._model, self._machine, self._token = sim, sim.oracle.model, machine, token
        self._opened_index = self._applied_index()
        self._creating: deque[tuple[Watch, Visit]] = deque()
        self._cancelling: list[int] = []
        self._automatic_ids: set[int] = set()
        self._progress_requests = 0
        self._awaits_progress = False
        self._fragmented: Watch | None = None

    def _applied_index(self) -> int:
        server = self._machine.server
        return server.state.applied.index if server else 0

    def sending(self, request: rpc.WatchRequest) -> Watch | None:
        """Return the watch that the request creates, if it does."""
        sim = self._sim
        if request.HasField("cancel_request"):
            self._cancelling.append(request.cancel_request.watch_id)
        if request.HasField("progress_request"):
            self._progress_requests += 1
            self._awaits_progress = True
        if not request.HasField("create_request"):
            return None
        call = Call(
            machine=self._machine,
            method="Watch/Watch",
            request=request.create_request,
            user=b"",
            token=self._token,
            sent_s=sim.kernel.now,
            committed_index=sim.oracle.index,
            applied_index=self._applied_index(),
        )
        watch = Watch(self._model, request.create_request)
        self._creating.append((watch, sim.responses.access.begin(call)))
        return watch

    def is_settled(self, revision: int) -> bool:
        """Return whether every request is answered, and every event up to a revision delivered."""
        live = [one for one in self.by_id.values() if not one.has_ended]
        has_future = any(one.next_revision > revision + 1 for one in live)  # it defers progress
        is_waiting = self._creating or (self._awaits_progress and not has_future)
        return not (is_waiting or any(one.owed(revision) for one in live))

    def check_error(self, error: errors.WireError) -> None:
        """Check an error that ends the whole stream."""
        sim, index = self._sim, self._opened_index
        call = Call(
            self._machine, "Watch/Watch", rpc.WatchCreateRequest(), b"", None, 0, index, index
        )
        is_explained = refusals.kind_of(error) not in refusals.DENIALS and refusals.is_explained(
            sim, Visit(call, None, None), error
        )
        self._require(is_explained, "the stream ends with", repr(error))

    def _require(self, condition: object, *detail: object) -> None:
        self._sim.kernel.check(condition, "watch", lambda: describe(self._machine, *detail))

    def check(self, response: rpc.WatchResponse) -> None:
        self._require(response.header.revision <= self._model.now.revision, "ahead:", response)
        watch = self.by_id.get(response.watch_id)
        self._require(self._fragmented in {None, watch}, "between fragments:", response)
        if response.created:
            self._check_created(response)
        elif response.watch_id == NO_ID:
            self._require(self._progress_requests, "nobody asked for", response)
            self._progress_requests -= 1
            self._awaits_progress = False  # requests may share a response
            for one in self.by_id.values():
                if not one.has_ended:
                    self._check_progress(one, response)
        elif response.cancel_reason:
            self._require(watch and self._has_lost(watch), "is still permitted:", response)
            self.by_id.pop(response.watch_id).has_ended = True
        elif response.canceled and not response.compact_revision:
            self._require(watch and response.watch_id in self._cancelling, "unasked:", response)
            self._cancelling.remove(response.watch_id)
            self.by_id.pop(response.watch_id).has_ended = True
        else:
            self._require(watch and not watch.has_ended, "no such watch:", response)
            if response.canceled:
                self._check_compacted(watch, response)
            elif response.events:
                self._check_events(watch, response)
            else:
                self._require(watch.request.progress_notify, "nobody asked for", response)
                self._check_progress(watch, response)

    def _has_lost(self, watch: Watch) -> bool:
        """Return whether the user has lacked the watch's permission at some time, by any token."""
        user = self._sim.responses.access.token(self._token).user if self._token else None
        key, range_end = watch.request.key or b"\0", watch.request.range_end
        return user is not None and any(
            state.auth.enabled and not state.auth.permits(user, READ, key, range_end)
            for state in answers.since(self._sim.oracle, self._opened_index)
        )

    def _check_created(self, response: rpc.WatchResponse) -> None:
        self._require(self._creating, "nobody asked for", response)
        watch, visit = self._creating.popleft()
        request, watch_id, oracle = watch.request, response.watch_id, self._sim.oracle
        reasons = [*self._refusals(request)]
        if response.canceled:
            watch.has_ended = True
            reason = response.cancel_reason.rpartition("desc = ")[2]
            if reason not in reasons:
                denial = errors.from_wire(errors.Code.UNKNOWN, reason)
                is_explained = refusals.is_explained(self._sim, visit, denial)
                self._require(
                    isinstance(denial, refusals.DENIALS) and is_explained, request, reason
                )
                self._sim.kernel.reach(DENIED)
            return
        self._require(not reasons, request, "should be refused:", reasons)
        revision = response.header.revision
        states = answers.since(oracle, visit.call.applied_index)
        states = [state for state in states if state.revision == revision]
        is_permitted = any(self._sim.responses.access.verdict(visit, one) is None for one in states)
        self._require(is_permitted, request, f"is stale or unauthorized, with {visit.token}")
        is_free = watch_id not in self.by_id and watch_id != NO_ID
        if request.watch_id:
            self._require(is_free and watch_id == request.watch_id, request, "got", response)
        else:
            self._require(is_free and watch_id not in self._automatic_ids, "ID reused:", response)
            self._automatic_ids.add(watch_id)
        watch.next_revision = request.start_revision or revision + 1
        self.by_id[watch_id] = watch

    def _refusals(self, request: rpc.WatchCreateRequest) -> list[str]:
        is_empty = request.range_end > FROM_KEY and request.key >= request.range_end
        is_taken = request.watch_id != 0 and request.watch_id in self.by_id
        reasons = {
            "mvcc: watcher range is empty": is_empty,
            "mvcc: duplicate watch ID provided on the WatchStream": is_taken,
        }
        return [reason for reason, holds in reasons.items() if holds]

    def _check_compacted(self, watch: Watch, response: rpc.WatchResponse) -> None:
        is_right = watch.next_revision < response.compact_revision <= self._model.now.compacted
        self._require(is_right, f"revision {watch.next_revision} is not compacted:", response)
        if watch.has_events:
            self._sim.kernel.reach(OVERTAKEN)
        watch.next_revision, watch.has_ended = response.compact_revision, True

    def _check_events(self, watch: Watch, response: rpc.WatchResponse) -> None:
        events = watch.fragments = [*watch.fragments, *response.events]
        self._fragmented = watch if response.fragment else None
        if response.fragment:
            self._require(watch.request.fragment, "nobody asked for", response)
            self._sim.kernel.reach(FRAGMENTED)
            return
        last, told = events[-1].kv.mod_revision, response.header.revision
        if not watch.is_complete(events, told):
            missing = watch.missing(told)
            self._require(False, watch.request, f"got up to {told}", *events, "and not", *missing)
        if events[0].kv.mod_revision < last:
            self._sim.kernel.reach(CAUGHT_UP, self._machine)
        watch.next_revision, watch.fragments, watch.has_events = told + 1, [], True

    def _check_progress(self, watch: Watch, response: rpc.WatchResponse) -> None:
        """A client resumes after this revision, so it must neither skip nor repeat an event."""
        revision = response.header.revision
        is_right = revision + 1 >= watch.next_revision and not watch.owed(revision)
        self._require(is_right, watch.request, f"is at {watch.next_revision}, and got", response)
        watch.next_revision = revision + 1
