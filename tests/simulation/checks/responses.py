"""Checks each response and each error against the oracle's history."""

from collections.abc import Callable
from typing import Any

from kvorum import errors
from kvorum.errors import WireError
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.checks import hashes, quorum, refusals
from tests.simulation.checks.access import Access, Visit, is_administrative
from tests.simulation.checks.queues import Queues
from tests.simulation.model import answers
from tests.simulation.model.model import Summary, minor_of
from tests.simulation.model.model_auth import READ, User
from tests.simulation.model.model_keys import Rejected, has_put
from tests.simulation.model.oracle import Outcome
from tests.simulation.situations import situation
from tests.simulation.world.timeline import describe
lazy from tests.simulation.clients.client import Call
lazy from tests.simulation.cluster import Simulation

KEY_READS = ("KV/Range", "KV/RangeStream", "KV/Txn")
RARE_ERRORS = {
    kind: situation(f"a request fails with {kind.__name__}")
    for kind in (
        errors.PermissionDeniedError,
        errors.AuthOldRevisionError,
        errors.NoSpaceError,
        errors.DuplicateKeyError,
        errors.TooManyOpsError,
        errors.SessionExpiredError,
    )
}
OVERTAKEN_READ = situation("a read is denied while users or roles change")


class Responses:
    """A client reports each call to `begin`, and its answer to `check` or `check_error`."""

    def __init__(self, sim: Simulation) -> None:
        self.access = Access(sim)
        self.queues = Queues(sim)
        self._sim, self._oracle = sim, sim.oracle

    def begin(self, call: Call) -> Visit:
        if kind := answers.entry_kind(call):
            self._oracle.fate(kind, call.request).sent += 1
        return self.access.begin(call)

    def _require(self, condition: object, name: str, call: Call, *detail: object) -> None:
        shown = call.machine, call.method, call.request, *detail
        self._sim.kernel.check(condition, name, lambda: describe(*shown))

    def _in_some_state(self, call: Call, holds: Callable[[Summary], object]) -> bool:
        return any(map(holds, answers.during(self._oracle, call)))

    def check_error(self, visit: Visit, error: WireError) -> None:
        sim, call, error_kind = self._sim, visit.call, refusals.kind_of(error)
        kind = answers.entry_kind(call)
        is_internal = errors.status_of(error) == errors.Code.INTERNAL
        # A client must doubt some rejections, but those of Kvorum change nothing.
        is_uncertain = issubclass(error_kind, errors.UnavailableError) and error_kind.maybe_done
        if kind and not (is_internal or is_uncertain):
            self._oracle.fate(kind, call.request).failed += 1
            self._oracle.check_count(kind, call.request)
        self._require(refusals.is_explained(sim, visit, error), "wrong error", call, f": {error}")
        if error_kind is errors.InvalidAuthTokenError:
            self.access.count_invalid(visit)
        if error_kind in RARE_ERRORS:
            sim.kernel.reach(RARE_ERRORS[error_kind])
        is_denied_read = error_kind in refusals.DENIALS and call.method == "KV/Range"
        if is_denied_read and call.token and self._has_changed_auth(call):
            sim.kernel.reach(OVERTAKEN_READ)
        self.access.end(visit, has_succeeded=False)

    def _has_changed_auth(self, call: Call) -> bool:
        return self._oracle.states[call.applied_index].auth is not self._oracle.model.now.auth

    def check(self, visit: Visit, response: Any) -> None:
        call = visit.call
        self._check_admitted(visit)
        if call.method == "KV/RangeStream":
            response = _joined(response)
        if response.header.revision:
            self._check_header(call, response.header)
        self._check_body(visit, response)
        self.access.end(visit, has_succeeded=True)

    def _check_admitted(self, visit: Visit) -> None:
        call = visit.call
        found = refusals.defects(self._sim, visit)
        self._require(not found, "invalid request accepted", call, found)
        states = [*answers.since(self._oracle, call.applied_index)]
        deciding = states
        is_guarded = is_administrative(call.method) and all(one.auth.enabled for one in states)
        if is_guarded and refusals.could_catch_up(self._sim, visit):
            deciding = [*answers.since(self._oracle, call.committed_index)]
        is_permitted = any(self.access.verdict(visit, state) is None for state in deciding)
        self._require(is_permitted, "unauthorized", call, f"with {visit.token}")
        if not refusals.is_served_by_learner(call):
            is_learner = all((call.machine.url, True) in one.members.values() for one in states)
            self._require(not is_learner, "served by a learner", call)
        if self._sim.config.strict_reconfig_check and call.method.startswith("Cluster/"):
            is_risky = all(answers.leaves_too_few_started(call, state) for state in states)
            self._require(not is_risky, "risky reconfiguration", call)

    def _check_header(self, call: Call, header: rpc.ResponseHeader) -> None:
        oracle = self._oracle
        revision = oracle.states[call.applied_index].revision
        term = max(call.seen_term, oracle.log[call.applied_index].term)
        is_led = term <= header.raft_term <= max(oracle.elected_s, default=term)
        self._sim.kernel.check(
            revision <= header.revision <= oracle.model.now.revision and is_led,
            "header",
            lambda: f"{call.machine} was at revision {revision} and term {term}",
        )

    def _check_body(self, visit: Visit, response: Any) -> None:
        call = visit.call
        service, _, name = call.method.partition("/")
        if kind := answers.entry_kind(call):
            self._check_write(visit, kind, response)
        elif call.method in KEY_READS:
            self._check_read(visit, response)
        elif service == "Lease":
            self._check_lease(visit, response)
        elif service in {"Lock", "Election"}:
            self.queues.check(call, response)
        elif name == "Authenticate":
            self._check_login(call, response)
        elif name == "Status":
            self._check_status(call, response)
        elif name == "HashKV":
            self._check_hash(call, response)
        elif service == "Auth" or name in {"Alarm", "MemberList"}:
            bare = _bare(response)
            is_right = self._in_some_state(call, lambda state: self._answer(call, state) == bare)
            self._require(is_right, "stale read", call, "got", response)
        elif service == "Cluster" or name == "Downgrade":
            is_done = self._in_some_state(call, lambda state: self._is_done(call, response, state))
            self._require(is_done, "lost change", call)

    def _answer(self, call: Call, state: Summary) -> Any:
        try:
            return answers.answer(self._oracle.model, call, state)
        except Rejected as rejection:
            return rejection.kind

    def _check_write(self, visit: Visit, kind: str, response: Any) -> None:
        call, oracle, bare = visit.call, self._oracle, _bare(response)
        request = call.request
        if kind == "lease_grant" and not request.ID:
            request = rpc.LeaseGrantRequest(ID=response.ID, TTL=request.TTL)
            oracle.fate(kind, request).sent += 1
        fate = oracle.fate(kind, request)
        fate.succeeded += 1
        outcomes = [one for one in fate.outcomes if one.index > call.committed_index]
        self._require(outcomes and fate.succeeded <= fate.applied, "lost write", call)

        def is_its_entry(outcome: Outcome) -> bool:
            before, after = oracle.states[outcome.index - 1 : outcome.index + 1]
            expected = type(bare)() if outcome.response is None else outcome.response
            # A member that has yet to enable auth proposes anonymously.
            has_user = outcome.user in {b"", visit.token and visit.token.user}
            return (
                (expected, after.revision) == (bare, response.header.revision)
                and (has_user or not before.auth.enabled)
                and _sets_password(outcome.request, request)
            )

        expected = (
            part for one in outcomes for part in ("expected", one.response, "at", one.index)
        )
        self._require(any(map(is_its_entry, outcomes)), "wrong response", call, *expected)
        if kind in {"put", "lease_grant"} or (kind == "txn" and has_put(request)):
            self._check_quota(visit)

    def _check_quota(self, visit: Visit) -> None:
        machine, quota_bytes = visit.call.machine, self._sim.config.quota_backend_bytes
        if 0 < quota_bytes <= visit.size_bytes and machine.process is visit.process:
            has_changed = not machine.is_serving or (
                self._oracle.note_size(machine.server) != visit.size_bytes
            )
            has_changed |= (
                self._oracle.had_room_s.get(self._sim.member_ids[machine], 0) >= visit.call.sent_s
            )
            self._require(has_changed, "quota exceeded", visit.call, f"{visit.size_bytes} bytes")

    def _check_read(self, visit: Visit, response: Any) -> None:
        call, revision, bare = visit.call, response.header.revision, _bare(response)
        states = [one for one in answers.during(self._oracle, call) if one.revision == revision]
        committed = self._oracle.states[call.committed_index].revision
        self._require(states, "stale read", call, f"at revision {revision}, after {committed}")
        expected = self._answer(call, states[0])
        self._require(bare == expected, "wrong response", call, "expected", expected)
        is_permitted = any(self.access.verdict(visit, state) is None for state in states)
        self._require(is_permitted, "unauthorized read", call, f"with {visit.token}")
        if not answers.is_local(call):
            quorum.check_linearizable(self._sim, call)

    def _check_lease(self, visit: Visit, response: Any) -> None:
        call, model = visit.call, self._oracle.model

        def is_explained_by(state: Summary) -> bool:
            if call.method == "Lease/LeaseLeases":
                return sorted(one.ID for one in response.leases) == sorted(state.leases)
            times = state.lease_times.get(call.request.ID)
            if call.method == "Lease/LeaseKeepAlive":
                return (times.ttl_s if times else 0) == response.TTL
            if times is None:
                return (response.TTL, response.grantedTTL, [*response.keys]) == (-1, 0, [])
            keys = model.keys_of(state, call.request.ID) if call.request.keys else []
            return (response.grantedTTL, sorted(response.keys)) == (times.ttl_s, sorted(keys))

        is_right = self._in_some_state(call, is_explained_by)
        self._require(is_right, "stale lease", call, "got", response)
        for key in getattr(response, "keys", ()):
            may_read = self._may_read(visit, lambda _, key=key: [key])
            self._require(may_read, "unauthorized read", call, key)
        for one in getattr(response, "leases", ()):
            may_read = self._may_read(visit, lambda state, one=one: model.keys_of(state, one.ID))
            self._require(may_read, "unauthorized read", call, one)

    def _may_read(self, visit: Visit, keys_in: Callable[[Summary], list[bytes]]) -> bool:
        user = visit.token.user if visit.token else b""
        return any(
            not state.auth.enabled
            or all(state.auth.permits(user, READ, key) for key in keys_in(state))
            for state in answers.since(self._oracle, visit.call.applied_index)
        )

    def _check_login(self, call: Call, response: Any) -> None:
        token = self.access.token(response.token.encode())
        is_right = token.user == call.request.name and self._in_some_state(
            call,
            lambda state: state.auth.revision == token.revision and not self._answer(call, state),
        )
        self._require(is_right, "unauthorized login", call, f"got {token}")

    def _check_status(self, call: Call, response: Any) -> None:
        """Its applied index counts only durable entries, so its state may be a later one."""
        first = max(call.applied_index, response.raftAppliedIndex)
        stored_index = self._sim.disks.of[call.machine].wal.stored.last[0]
        self._require(response.raftAppliedIndex <= stored_index, "readiness", call, "got", response)
        alarms = [text for text in response.errors if "alarm" in text]
        is_right = any(
            (response.header.revision, len(alarms)) == (state.revision, len(state.alarms))
            for state in self._oracle.states[first : response.raftIndex + 1]
        )
        self._require(is_right, "wrong response", call, "got", response)

    def _check_hash(self, call: Call, response: Any) -> None:
        revision = call.request.revision or response.hash_revision
        self._require(revision <= self._oracle.model.now.revision, "wrong response", call)
        wanted = hashes.of(self._oracle, revision, response.compact_revision)
        self._require(wanted in {None, response.hash}, "wrong hash", call, "got", response)

    def _is_done(self, call: Call, response: Any, state: Summary) -> bool:
        """Return whether a state explains the success of a membership or downgrade request."""
        request = call.request
        match call.method.partition("/")[2]:
            case "MemberAdd":
                added = response.member.ID
                is_learner = added not in state.voters
                return is_learner == request.isLearner and _has_urls(state, added, request)
            case "MemberPromote":
                return request.ID in state.voters
            case "MemberUpdate":
                return _has_urls(state, request.ID, request)
            case "MemberRemove":
                return request.ID in state.removed
        if request.action == request.CANCEL:
            return state.downgrade_target is None
        if request.action == request.ENABLE:
            return state.downgrade_target == minor_of(request.version)
        return not self._answer(call, state) and minor_of(response.version) == state.version


def _has_urls(state: Summary, member_id: int, request: Any) -> bool:
    attributes = state.attributes.get(member_id)
    return attributes is not None and [*attributes.peer_urls] == sorted(request.peerURLs)


def _sets_password(entry: Any, request: Any) -> bool:
    is_unused = hasattr(request, "options") and request.options.no_password
    if is_unused or not hasattr(request, "password"):
        return True
    return User().with_password(entry).accepts(request.password)


def _bare(response: Any) -> Any:
    copy = type(response)()
    copy.CopyFrom(response)
    copy.ClearField("header")
    return copy


def _joined(chunks: list[Any]) -> rpc.RangeResponse:
    response = rpc.RangeResponse()
    for chunk in chunks:
        response.MergeFrom(chunk.range_response)
    return response
