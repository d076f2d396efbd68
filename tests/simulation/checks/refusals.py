"""Explains each error: the model gives it in some state during the call, or a fault causes it."""

from collections.abc import Iterator

from kvorum import errors
from kvorum.errors import Code, StatusError, WireError
from kvorum.mvcc import pins
from kvorum.proto.alarms import DATABASE_DAMAGED
from tests.simulation.checks.access import KEY_REQUESTS, Visit
from tests.simulation.model import answers, model_keys
from tests.simulation.model.model import TTL_S_MAX, Summary
from tests.simulation.model.model_auth import READ
from tests.simulation.model.model_keys import ErrorKind, Rejected
lazy from tests.simulation.clients.client import Call
lazy from tests.simulation.cluster import Simulation

QUIET_S = 10.0
"""This long after a fault, an election or a change of members, none explains an error."""
ENTRY_BYTES_MAX = 120
"""What a member may add to a request: an ID, a user, a password's hash, an envelope."""
DENIALS = (
    errors.PermissionDeniedError,
    errors.UserEmptyError,
    errors.UserNotFoundError,
    errors.AuthOldRevisionError,
    errors.InvalidAuthTokenError,
)
_LEADER_ERRORS = (
    errors.NoLeaderError,
    errors.LeaderChangedError,
    errors.TimeoutLeaderFailError,
    errors.TimeoutConnectionLostError,
    errors.StoppedError,
)
_OVERLOAD_ERRORS = (
    errors.RequestTimeoutError,
    errors.TimeoutApplyError,
    errors.DeadlineError,
    errors.TooManyRequestsError,
    errors.LongReadRefusedError,
    errors.AnswerDroppedError,
)
"""The workload alone may exceed a run's shrunken limits. The runs under steady load bound these."""
_LEARNER_ERRORS = (errors.NotSupportedForLearnerError, errors.OldLearnerError)
_WORKER_METHODS = ("Defragment", "Snapshot", "Hash", "HashKV")


def kind_of(error: WireError) -> ErrorKind:
    """Return an error's class, also where a service has reworded it."""
    if not isinstance(error, StatusError):
        return type(error)
    text = error.message.replace("auth: user not", "auth: user name not")
    if text.endswith("password was given for no password user"):
        return errors.AuthFailedError
    return type(errors.from_wire(Code.UNKNOWN, text.replace("auth: ", "etcdserver: ", 1)))


def is_quiet(sim: Simulation, since_s: float) -> bool:
    """Return whether the cluster has been whole and had one leader, from well before a time."""
    oracle, members = sim.oracle, sim.members()
    events_s = [sim.troubled_until_s, sim.elected_s, oracle.term_started_s, oracle.reconfigured_s]
    events_s += [max(one.troubled_until_s, oracle.seen[one.name].loaded_s) for one in members]
    is_whole = sim.leader is not None and all(one.is_staying for one in members)
    return is_whole and max(events_s) < since_s - QUIET_S


def could_catch_up(sim: Simulation, visit: Visit) -> bool:
    """Return whether the member has had one leader all along, and has waited for no timeout."""
    call = visit.call
    is_steady = visit.leader_id and sim.elected_s < call.sent_s and call.machine.is_staying
    is_prompt = sim.kernel.now - call.sent_s < sim.config.request_timeout_s / 2
    if not (is_steady and is_prompt and call.machine.process is visit.process):
        return False
    # `elected_s` lags behind Raft's core, which the member asks.
    raft = call.machine.server.node.raw.raft
    return (raft.lead, raft.term) == (visit.leader_id, call.seen_term)


def is_served_by_learner(call: Call) -> bool:
    is_range = call.method == "KV/Range" and call.request.serializable
    return is_range or call.method in {"Maintenance/Status", "Maintenance/Snapshot"}


def defects(sim: Simulation, visit: Visit) -> set[ErrorKind]:
    """Return the errors of a request that is wrong in any state."""
    method, request = visit.call.method, visit.call.request
    found: set[ErrorKind] = set()
    if method in KEY_REQUESTS:
        found = model_keys.defects(KEY_REQUESTS[method], request, sim.config.max_txn_ops)
    if method == "KV/RangeStream":
        is_by_key = (request.sort_order, request.sort_target) == (request.ASCEND, request.KEY)
        is_sorted = request.sort_order != request.NONE and not is_by_key
        if is_sorted or model_keys.is_filtered(request) or visit.minor < 7:
            found.add(StatusError)
    elif method in {"Cluster/MemberAdd", "Cluster/MemberUpdate"}:
        if not request.peerURLs or not all(url.startswith("http") for url in request.peerURLs):
            found.add(errors.MemberBadUrlsError)
    elif method == "Auth/RoleGrantPermission":
        key, end = request.perm.key, request.perm.range_end
        if not request.HasField("perm"):
            found.add(errors.PermissionNotGivenError)
        elif not key or model_keys.FROM_KEY < end <= key:
            found.add(errors.InvalidAuthMgmtError)
    if answers.entry_kind(visit.call) and request.ByteSize() > sim.config.max_request_bytes:
        found.add(errors.RequestTooLargeError)
    return found


def is_explained(sim: Simulation, visit: Visit, error: WireError) -> bool:
    call, kind = visit.call, kind_of(error)
    if kind in _OVERLOAD_ERRORS:
        return True
    if DATABASE_DAMAGED in str(error):
        return call.machine.was_damaged
    if kind in _LEADER_ERRORS:
        return call.machine not in sim.members() or not is_quiet(sim, call.sent_s)
    if kind in _LEARNER_ERRORS:
        return not is_served_by_learner(call) and not all(_votes(sim, call))
    if kind in DENIALS and kind in _denials(sim, visit):
        return True
    if kind is StatusError and _is_explained_status(sim, visit, error):
        return True
    return kind in defects(sim, visit) or kind in _rejections(sim, call)


def _votes(sim: Simulation, call: Call) -> Iterator[bool]:
    for state in answers.since(sim.oracle, call.applied_index):
        yield (call.machine.url, False) in state.members.values()


def _is_explained_status(sim: Simulation, visit: Visit, error: StatusError) -> bool:
    """These errors have no class."""
    call = visit.call
    name = call.method.partition("/")[2]
    if "the password was changed" in error.message or "the user was deleted" in error.message:
        states = list(answers.since(sim.oracle, call.applied_index))
        first, last = states[0].auth, states[-1].auth
        # Before 3.5 each member has its own salts, so any change may look like a new password.
        has_own_salts = any((state.version or 4) == 4 for state in states)
        is_changed = first.revision != last.revision
        return first.logged_out != last.logged_out or (has_own_salts and is_changed)
    if "reopen the stream" in error.message:
        return len({one.auth.enabled for one in answers.since(sim.oracle, call.applied_index)}) > 1
    if error.status == Code.INTERNAL and (call.machine.disk.errors or call.machine.was_damaged):
        return True
    if "not capable" in error.message:
        versions = {one.version for one in answers.since(sim.oracle, call.applied_index)}
        return 4 in {visit.minor, *versions}
    if "cluster version not found" in error.message:
        server = call.machine.server
        return not (
            sim.oracle.states[call.committed_index].version
            and server
            and server.state.cluster.version
        )
    if name == "RangeStream" and error.status == Code.UNIMPLEMENTED:
        return call.request.sort_target != call.request.KEY  # too long to sort
    return name in {*_WORKER_METHODS, "MoveLeader", "MemberPromote"}


def _denials(sim: Simulation, visit: Visit) -> Iterator[ErrorKind | None]:
    call, token, oracle = visit.call, visit.token, sim.oracle
    states = [*answers.since(oracle, call.applied_index)]
    enabled = [state for state in states if state.auth.enabled]
    if not enabled:
        return
    if len(enabled) < len(states):
        yield errors.UserEmptyError  # the member took no notice of the token
    if token and sim.responses.access.may_be_unknown(visit):
        yield errors.InvalidAuthTokenError
    # A member that is behind catches up before it turns a request away. It may check again later.
    is_local = answers.is_local(call) or call.method == "Watch/Watch"
    may_deny = is_local or not could_catch_up(sim, visit)
    current = oracle.states[max(call.applied_index, call.committed_index)]
    for state in states:
        verdict = sim.responses.access.verdict(visit, state)
        may_deny |= verdict in {None, errors.InvalidAuthTokenError} or state is current
        if not (may_deny and state.auth.enabled):
            continue
        yield verdict
        if token and not token.index and token.revision > state.auth.revision:
            yield errors.AuthOldRevisionError
        if call.method in {"Lease/LeaseTimeToLive", "Lease/LeaseLeases"}:
            yield from _denials_of_lease_keys(sim, visit, state)
    is_checked_in_steps = call.method.startswith(("KV/Txn", "Lock/", "Election/"))
    if is_checked_in_steps and states[0].auth.revision != states[-1].auth.revision:
        yield errors.AuthOldRevisionError


def _denials_of_lease_keys(sim: Simulation, visit: Visit, state: Summary) -> Iterator[ErrorKind]:
    """The leader's list of keys may be newer or older than the permissions that are checked."""
    caller, model = sim.responses.access.caller(visit, state), sim.oracle.model
    lease_id = getattr(visit.call.request, "ID", None)
    if lease_id and not visit.call.request.keys:
        return
    for other in answers.since(sim.oracle, visit.call.applied_index):
        for key, kv in model.keys[other.revision].items():
            if kv.lease and lease_id in {None, kv.lease} and not state.auth.is_root(caller.name):
                try:
                    caller.access(READ, key)
                except Rejected as rejection:
                    yield rejection.kind


def _rejections(sim: Simulation, call: Call) -> Iterator[ErrorKind]:
    if kind := answers.entry_kind(call):
        yield from _rejections_of_write(sim, call, kind)
        return
    oracle, request = sim.oracle, call.request
    is_reconfiguration = call.method.startswith("Cluster/") or call.method.endswith("MoveLeader")
    first = call.applied_index if is_reconfiguration else None
    for state in answers.during(oracle, call) if first is None else answers.since(oracle, first):
        try:
            answers.answer(oracle.model, call, state)
        except Rejected as rejection:
            yield rejection.kind
        if sim.config.strict_reconfig_check and answers.leaves_too_few_started(call, state):
            yield errors.MemberNotEnoughStartedError
        if call.method == "Cluster/MemberAdd" and state.is_taken(request.peerURLs):
            yield errors.MemberExistsError  # an ID comes from the URLs and the time
    match call.method.partition("/")[2]:
        case "MemberAdd" | "MemberRemove" if sim.config.strict_reconfig_check:
            yield errors.UnhealthyClusterError
        case "MemberPromote":
            yield errors.LearnerNotReadyError
        case "MoveLeader" if not call.was_leader or sim.elected_s >= call.sent_s:
            yield errors.NotLeaderError
        case "Range" | "RangeStream" | "Txn" as name:
            # A compaction waits a while for a long read, and not at all for a RangeStream.
            is_slow = sim.kernel.now - call.sent_s > 0.9 * pins.WAIT_S_MAX
            is_overtaken = oracle.model.now.compacted > oracle.states[call.applied_index].revision
            if is_overtaken and (is_slow or name == "RangeStream"):
                yield errors.CompactedError
        case _ if call.method.startswith(("Lock/", "Election/")):
            yield from sim.responses.queues.rejections(call)


def _rejections_of_write(sim: Simulation, call: Call, kind: str) -> Iterator[ErrorKind]:
    oracle, request = sim.oracle, call.request
    is_unnamed = kind == "lease_grant" and not request.ID  # its entry has the member's choice
    for outcome in oracle.fate(kind, request).outcomes:
        if outcome.index > call.committed_index and isinstance(outcome.response, Rejected):
            yield outcome.response.kind
    if request.ByteSize() + ENTRY_BYTES_MAX > sim.config.max_request_bytes:
        yield errors.RequestTooLargeError
    states = [*answers.since(oracle, call.applied_index)]
    if kind in {"put", "lease_grant"} or (kind == "txn" and model_keys.has_put(request)):
        # A full member refuses without an entry. It raises the alarm first, if it can.
        is_raised = any(state.alarms for state in states)
        if is_raised and is_unnamed:
            yield errors.NoSpaceError
        if sim.config.quota_backend_bytes and (is_raised or not is_quiet(sim, call.sent_s)):
            yield errors.NoSpaceError
    if is_unnamed and request.TTL > TTL_S_MAX:
        yield errors.LeaseTtlTooLargeError
    if kind == "txn" and _may_reuse_deleted_key(request):
        yield errors.KeyNotFoundError


def _may_reuse_deleted_key(txn: object) -> bool:
    """Stock would panic on a put that keeps the value or lease of a key that was just deleted."""
    steps = [*model_keys.parts(txn)]
    deletes = [one for kind, one in steps if kind == "delete_range"]
    return any(
        delete.range_end == model_keys.FROM_KEY and delete.key <= put.key
        for kind, put in steps
        if kind == "put" and (put.ignore_value or put.ignore_lease)
        for delete in deletes
    )
