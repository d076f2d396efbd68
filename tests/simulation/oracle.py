"""The one true history: each entry goes to the model when the first member applies it.

That order is the linearization. Every member's state and every response is checked against it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from kvorum.mvcc.requests import apply_range
from kvorum.proto import entries
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import ConfChange, Entry, EntryType
from kvorum.server.server import EtcdServer
from kvorum.storage.buckets import META, STORAGE_VERSION
from tests.simulation.kernel import Kernel
from tests.simulation.leases import Leases
from tests.simulation.model import Model, Rejected, Summary, read
from tests.simulation.timeline import describe

UNIQUE_KINDS = ("put", "delete_range", "txn", "lease_grant")
"""No client sends the same request of these kinds twice, so its bytes identify it."""
ALL_KEYS = rpc.RangeRequest(key=b"\0", range_end=b"\xff")


@dataclass
class Outcome:
    index: int
    response: Any
    """The model's response, or the `Rejected` error."""


class Oracle:
    """Attributes:
    log, states: the entries and the model after each, by index.
    failed: the requests that a client was told have had no effect.
    elected_s: when the leader of each term was elected.
    """

    def __init__(self, kernel: Kernel, voters: int, leases: Leases, learners_max: int) -> None:
        self.model = Model()
        self.log: list[Entry] = [Entry()]
        self.states: list[Summary] = [self.model.now]
        self.outcomes: dict[tuple[str, bytes], Outcome] = {}
        self.failed: set[tuple[str, bytes]] = set()
        self.leases = leases
        self.term_started_s = 0.0
        self.elected_s: dict[int, float] = {}
        self.fewest_voters = self._first_voters = voters
        self._kernel = kernel
        self._check = kernel.check
        self._learners_max = learners_max

    @property
    def index(self) -> int:
        return len(self.log) - 1

    def applying(self, name: str, batch: list[Entry]) -> None:
        for entry in batch:
            if entry.index == len(self.log):
                self._append(entry)
            known = self.log[min(entry.index, self.index)]
            self._check(
                (known.index, known.term, known.data or b"")
                == (entry.index, entry.term, entry.data or b""),
                "state machine safety",
                lambda: f"{name} applies {entry}, but another member applied {known}",  # noqa: B023
            )

    def _append(self, entry: Entry) -> None:
        if entry.term != self.log[-1].term:
            self.term_started_s = self._kernel.now
        self.log.append(entry)
        if entry.type != EntryType.NORMAL:
            self.model.reconfigure(ConfChange.decode(entry.data or b""), self._learners_max)
            if entry.index > self._first_voters:
                self.fewest_voters = min(self.fewest_voters, len(self.model.now.voters))
        elif entry.data and isinstance(request := entries.decode(entry.data), InternalRaftRequest):
            for field, value in request.ListFields():
                if field.name not in {"header", "ID", "v2"}:
                    self._apply(field.name, value, request.header)
        elif entry.data and request.Path == "/0/version":
            self.model.set_version(request.Val)
        self.states.append(self.model.now)

    def _apply(self, kind: str, request: Any, header: Any) -> None:
        try:
            response = self.model.apply(kind, request, header)
        except Rejected as rejection:
            response = rejection.with_traceback(None)
        is_applied = not isinstance(response, Rejected)
        shown = "entry", self.index, kind, request
        self._kernel.note("log", *shown, *(() if is_applied else ("is rejected:", response)))
        if kind in UNIQUE_KINDS:
            key = kind, request.SerializeToString()
            self._check(key not in self.outcomes, "applied twice", lambda: describe(*shown))
            self._check(
                not (is_applied and key in self.failed), "failed write", lambda: describe(*shown)
            )
            self.outcomes[key] = Outcome(self.index, response)
        if kind == "alarm":
            self._check(request.alarm != rpc.CORRUPT, "false alarm", lambda: describe(*shown))
        if is_applied:
            self.leases.on_applied(kind, request)

    # Members.

    def check_applied(self, name: str, server: EtcdServer) -> None:
        """Compare what is cheap to read, after each batch."""
        state, expected = server.state, self.states[server.state.applied.index]
        actual = state.store.revision, state.auth.revision, state.alarms.no_space
        wanted = expected.revision, expected.auth_revision, bool(expected.alarms)
        self._check(
            actual == wanted,
            "divergence",
            lambda: (
                f"{name} at index {state.applied.index} has the revision, auth revision"
                f" and NOSPACE {actual}, not {wanted}"
            ),
        )

    def check_term(self, name: str, server: EtcdServer) -> None:
        term = rpc.PutResponse.FromString(server.api.header()).header.raft_term
        is_current = term >= self.log[server.state.applied.index].term
        self._check(is_current, "header", lambda: f"{name} has term {term} in its headers")

    def check_state(self, name: str, server: EtcdServer) -> None:
        """Compare the whole state, as it was loaded from disk or from a snapshot."""
        state, index = server.state, server.state.applied.index
        self._check(index <= self.index, "divergence", lambda: f"{name} is at index {index}")
        self.check_applied(name, server)
        expected = self.states[index]
        keys = self.model.keys[expected.revision]
        members = {one.id: (one.peer_urls[0], one.is_learner) for one in state.cluster.members()}
        stored = rpc.RangeResponse.FromString(apply_range(state.store, ALL_KEYS))
        attached = {
            lease_id: {key for key in keys if keys[key].lease == lease_id}
            for lease_id in expected.leases
        }
        version, target = state.cluster.version, state.cluster.downgrade_target
        storage_version = b"3.%d.0" % expected.version if (expected.version or 0) >= 6 else None
        for subject, actual, wanted in (
            ("keys", stored, read(keys, ALL_KEYS)),
            ("compact revision", max(state.store.compact_revision, 0), expected.compacted),
            ("leases", {one.id: set(one.keys or ()) for one in state.lessor.leases()}, attached),
            ("members", members, expected.members),
            ("voters", sorted(server._snapshotter.conf_state.voters), sorted(expected.voters)),
            ("auth", state.auth.enabled, expected.auth_enabled),
            ("cluster version", version and version.minor, expected.version),
            ("storage version", state.backend.get(META, STORAGE_VERSION), storage_version),
            ("downgrade target", target and target.minor, expected.downgrade_target),
        ):
            if actual != wanted:
                detail = f"{name} at index {index} has the {subject} {actual}, not {wanted}"
                self._check(False, "divergence", detail.__str__)
