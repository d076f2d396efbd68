"""The one true history: each entry goes to the model when the first member applies it.

That order is the linearization. Every member's state and every response is checked against it.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple

from kvorum.proto import entries
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import ConfChange, Entry, EntryType
from kvorum.server.server import EtcdServer
from tests.simulation.checks import caches, divergence
from tests.simulation.checks.leases import Leases
from tests.simulation.model.model import Model, Summary
from tests.simulation.model.model_auth import Auth
from tests.simulation.model.model_keys import Rejected
from tests.simulation.situations import situation
from tests.simulation.world.kernel import Kernel
from tests.simulation.world.timeline import describe
lazy from kvorum.config.config import Config
lazy from tests.simulation.settings import Settings

COUNTED_KINDS = ("put", "delete_range", "txn", "lease_grant")
"""A member proposes no request of these kinds by itself, so each entry needs a client's call."""
OPERATOR_ID = 7
"""The member ID in the alarms that an operator raises."""
ENTRIES_PER_COMPARISON = 40
CACHE_CHECK_CHANCE = 0.2
"""After a batch of entries, for the caches that seldom last until a full comparison."""
STALE_ENTRY = situation("a change of users or roles overtakes a write")
REUSED_LEASE = situation("a lease's ID is granted again")


class Outcome(NamedTuple):
    index: int
    request: Any
    user: bytes
    response: Any
    """The model's response, or the `Rejected` error."""


@dataclass
class Fate:
    """What became of equal requests. Only the calls of `Client` are counted."""

    outcomes: list[Outcome] = field(default_factory=list)
    applied: int = 0
    sent: int = 0
    succeeded: int = 0
    failed: int = 0
    """The calls that a client was told have had no effect."""


class Login(NamedTuple):
    user: bytes
    index: int
    applied_s: float


@dataclass
class Seen:
    """What the oracle has seen of one member, across its restarts."""

    loaded_index: int = 0
    """The highest at which it has loaded a database. It knows no earlier login."""
    loaded_s: float = 0.0
    compared: tuple[int, bool] = (0, False)
    """The index, and whether a compaction was under way, at the last full comparison."""
    login_applied_s: dict[int, float] = field(default_factory=dict)
    """By the index of the login."""
    applying_logins: list[int] = field(default_factory=list)


class Oracle:
    """Attributes:
    log, states, applied_s: the entries, the model after each, and its time, by index.
    logins: by the letters of the simple token.
    had_room_s: when each member was last seen below the quota.
    elected_s: when the leader of each term was elected.
    hashes: the model's KV hashes so far, by revision and compact revision.
    """

    def __init__(self, kernel: Kernel, settings: Settings, leases: Leases, config: Config) -> None:
        self.model = Model(config, settings.first_revision)
        self.log: list[Entry] = [Entry()]
        self.states: list[Summary] = [self.model.now]
        self.applied_s = [0.0]
        self.logins: dict[bytes, Login] = {}
        self.seen: dict[str, Seen] = defaultdict(Seen)
        self.leases = leases
        self.on_auth_change: Callable[[Auth, Auth], object] = lambda before, after: None
        self.term_started_s = self.reconfigured_s = 0.0
        self.had_room_s: dict[int, float] = {}
        self.elected_s: dict[int, float] = {}
        self.hashes: dict[tuple[int, int], int] = {}
        self.fewest_voters = self._first_voters = settings.voters
        self._fates: dict[tuple[str, bytes], Fate] = defaultdict(Fate)
        self._proposals: set[bytes] = set()
        self._login_indexes: set[int] = set()
        self._granted: set[int] = set()
        self._size_bytes_max = 0
        self._kernel, self._rng = kernel, kernel.rng("oracle")
        self._check = kernel.check

    @property
    def index(self) -> int:
        return len(self.log) - 1

    def fate(self, kind: str, request: Any) -> Fate:
        if kind in {"auth_user_add", "auth_user_change_password"}:
            return self._fates[kind, request.name]  # its entry has a salted hash
        return self._fates[kind, request.SerializeToString()]

    def check_count(self, kind: str, request: Any) -> None:
        fate = self.fate(kind, request)
        if fate.sent and kind in COUNTED_KINDS:
            name = "failed write" if fate.failed else "applied twice"
            is_possible = fate.applied <= fate.sent - fate.failed
            self._check(is_possible, name, lambda: describe(kind, request))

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
            if entry.index in self._login_indexes:
                self.seen[name].applying_logins.append(entry.index)

    def _append(self, entry: Entry) -> None:
        if entry.term != self.log[-1].term:
            self.term_started_s = self._kernel.now
        self.log.append(entry)
        if entry.type != EntryType.NORMAL:
            self.reconfigured_s = self._kernel.now
            self.model.reconfigure(ConfChange.decode(entry.data or b""))
            if entry.index > self._first_voters:
                self.fewest_voters = min(self.fewest_voters, len(self.model.now.voters))
        elif entry.data and isinstance(request := entries.decode(entry.data), InternalRaftRequest):
            is_new = entry.data not in self._proposals  # each has an ID
            self._check(is_new, "applied twice", lambda: describe(request))
            self._proposals.add(bytes(entry.data))
            for one, value in request.ListFields():
                if one.name == "v2":
                    self.model.apply_v2(value.Path, value.Val)
                elif one.name not in {"header", "ID"}:
                    self._apply(one.name, value, request.header)
        elif entry.data:
            self.model.apply_v2(request.Path, request.Val)
        self.states.append(self.model.now)
        self.applied_s.append(self._kernel.now)
        if (before := self.states[-2].auth) is not self.model.now.auth:
            self.on_auth_change(before, self.model.now.auth)

    def _apply(self, kind: str, request: Any, header: Any) -> None:
        try:
            response = self.model.apply(kind, request, header)
        except Rejected as rejection:
            response = rejection.with_traceback(None)
            if 0 < header.auth_revision < self.model.now.auth.revision:
                self._kernel.reach(STALE_ENTRY)
        is_applied = not isinstance(response, Rejected)
        shown = "entry", self.index, kind, request
        self._kernel.note("log", *shown, *(() if is_applied else ("is rejected:", response)))
        if kind == "txn" and _is_envelope(request):
            request = request.success[0].request_txn
            if is_applied:
                response = response.responses[0].response_txn
                response.ClearField("header")
        fate = self.fate(kind, request)
        fate.outcomes.append(Outcome(self.index, request, header.username, response))
        if is_applied:
            fate.applied += 1
            self.check_count(kind, request)
            self._note_applied(kind, request, response)

    def _note_applied(self, kind: str, request: Any, response: Any) -> None:
        if kind == "authenticate":
            self.logins[request.simple_token] = Login(request.name, self.index, self._kernel.now)
            self._login_indexes.add(self.index)
        elif kind == "alarm" and request.action == request.ACTIVATE:
            self._check_alarm(request)
        elif kind == "compaction" and not self.fate(kind, request).sent:
            self._check_retention(request.revision)
        elif kind == "lease_grant":
            if request.ID in self._granted:
                self._kernel.reach(REUSED_LEASE)
            self._granted.add(request.ID)
            request = response  # which has the TTL that was granted
        self.leases.on_applied(kind, request)

    def _check_alarm(self, request: rpc.AlarmRequest) -> None:
        """Sizes are sampled, and a request's cost counts too, so only half the quota is sure."""
        size_bytes = self._size_bytes_max
        is_full = 2 * size_bytes > (self.model.config.quota_backend_bytes or inf)
        self._check(
            request.memberID == OPERATOR_ID or (request.alarm == rpc.NOSPACE and is_full),
            "false alarm",
            lambda: describe(request, f"no database had more than {size_bytes} bytes"),
        )

    def _check_retention(self, revision: int) -> None:
        """A periodic compaction keeps the revisions of its period, less one poll and the drift."""
        retention = self.model.config.auto_compaction_retention
        if self.model.config.auto_compaction_mode == "revision":
            is_old = revision <= self.model.now.revision - int(retention)
            self._check(is_old, "early compaction", lambda: f"at {revision}")
        elif retention.endswith("s") and revision > self.model.first_revision:
            index = bisect_left(self.states, revision, key=lambda state: state.revision)
            age_s = self._kernel.now - self.applied_s[index]
            is_old = age_s >= 0.8 * float(retention.removesuffix("s"))
            self._check(is_old, "early compaction", lambda: f"{revision} is {age_s:.2f} s old")

    def note_size(self, server: EtcdServer) -> int:
        size_bytes = server.state.backend.size()
        self._size_bytes_max = max(self._size_bytes_max, size_bytes)
        if size_bytes < self.model.config.quota_backend_bytes:
            self.had_room_s[server.member_id] = self._kernel.now
        return size_bytes

    # Members.

    def check_applied(self, name: str, server: EtcdServer) -> None:
        """After each batch, compare what is cheap to read. Now and then, compare everything."""
        state, index = server.state, server.state.applied.index
        expected = self.states[index]
        actual = state.store.revision, state.auth.revision, state.alarms.no_space
        wanted = expected.revision, expected.auth.revision, expected.has_alarm(rpc.NOSPACE)
        self._check(
            actual == wanted,
            "divergence",
            lambda: (
                f"{name} at index {index} has the revision, auth revision"
                f" and NOSPACE {actual}, not {wanted}"
            ),
        )
        self.note_size(server)
        seen = self.seen[name]
        while seen.applying_logins:
            seen.login_applied_s[seen.applying_logins.pop()] = self._kernel.now
        compared_index, compactions = seen.compared
        # A comparison reads all rows, so a long history is compared less often.
        interval = max(
            ENTRIES_PER_COMPARISON, (expected.revision - self.model.oldest(expected)) // 4
        )
        if index >= compared_index + interval or bool(state.store.compactions) != compactions:
            self._compare(name, server)
        if self._rng.random() < CACHE_CHECK_CHANCE:
            self.require_equal(name, index, caches.leases(state, self))
            if not state.backend.is_settled:
                self.require_equal(name, index, caches.read_batches(state.backend, self._rng))

    def check_term(self, name: str, server: EtcdServer) -> None:
        term = rpc.PutResponse.FromString(server.api.header()).header.raft_term
        is_current = term >= self.log[server.state.applied.index].term
        self._check(is_current, "header", lambda: f"{name} has term {term} in its headers")

    def check_state(self, name: str, server: EtcdServer) -> None:
        """Compare the whole state, as it was loaded from disk or from a snapshot."""
        index, seen = server.state.applied.index, self.seen[name]
        self._check(index <= self.index, "divergence", lambda: f"{name} is at index {index}")
        seen.loaded_index, seen.loaded_s = max(seen.loaded_index, index), self._kernel.now
        self._compare(name, server)
        self.check_applied(name, server)

    def _compare(self, name: str, server: EtcdServer) -> None:
        index = server.state.applied.index
        self.seen[name].compared = index, bool(server.state.store.compactions)
        self.require_equal(name, index, divergence.compare(server, self.model, self.states[index]))
        self.require_equal(name, index, caches.compare(server.state, self))

    def require_equal(self, name: str, index: int, comparisons: divergence.Comparisons) -> None:
        for subject, actual, wanted in comparisons:
            if actual != wanted:
                detail = f"{name} at index {index} has the {subject} {actual}, not {wanted}"
                self._check(False, "divergence", detail.__str__)


def _is_envelope(txn: rpc.TxnRequest) -> bool:
    """A member wraps a client's transaction in another, if etcd versions would differ on it."""
    return not txn.compare and len(txn.success) == 1 and txn.success[0].HasField("request_txn")
