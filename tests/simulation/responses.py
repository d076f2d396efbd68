"""Checks each response against the oracle's history."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from kvorum import errors
from kvorum.errors import WireError
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation import quorum
from tests.simulation.model import ROOT, Rejected, Summary, holds, minor_of, read
from tests.simulation.timeline import describe

if TYPE_CHECKING:
    from tests.simulation.client import Call
    from tests.simulation.cluster import Simulation

WRITES = {
    "KV/Put": "put",
    "KV/DeleteRange": "delete_range",
    "KV/Txn": "txn",
    "Lease/LeaseGrant": "lease_grant",
}
UNKNOWN_OUTCOMES = (
    errors.RequestTimeoutError,
    errors.TimeoutLeaderFailError,
    errors.TimeoutConnectionLostError,
    errors.StoppedError,
)
"""After any other error a client may send the write again."""
DOWNGRADE_ERRORS = (
    errors.WrongDowngradeVersionError,
    errors.InvalidDowngradeTargetError,
    errors.DowngradeInProgressError,
    errors.NoInflightDowngradeError,
)


def _is_write(call: Call) -> bool:
    if call.method == "KV/Txn":
        return not all(one.HasField("request_range") for one in call.request.success)
    return call.method in WRITES


def _key(call: Call) -> tuple[str, bytes]:
    return WRITES[call.method], call.request.SerializeToString()


def _during(sim: Simulation, call: Call) -> list[Summary]:
    """Return the states at which a linearizable call may take effect."""
    return sim.oracle.states[call.committed_index :]


def check_error(sim: Simulation, call: Call, error: WireError) -> None:
    check, shown = sim.kernel.check, lambda: f"{describe(call.method, call.request)}: {error}"
    if _is_write(call) and not isinstance(error, UNKNOWN_OUTCOMES):
        sim.oracle.failed.add(_key(call))
        outcome = sim.oracle.outcomes.get(_key(call))
        check(outcome is None or isinstance(outcome.response, Rejected), "failed write", shown)
    elif call.method == "KV/Range" and isinstance(error, errors.CompactedError):
        check(call.request.revision < sim.oracle.model.now.compacted, "wrong error", shown)
    elif call.method == "KV/Range" and isinstance(error, errors.FutureRevisionError):
        index = call.applied_index if call.request.serializable else call.committed_index
        check(call.request.revision > sim.oracle.states[index].revision, "stale read", shown)
    elif call.method == "Maintenance/Downgrade" and isinstance(error, DOWNGRADE_ERRORS):
        possible = {_downgrade_error(call.request, state) for state in _during(sim, call)}
        check(type(error) in possible, "wrong error", shown)


def check_response(sim: Simulation, call: Call, response: Any) -> None:
    header = response.header
    if header.revision:
        _check_header(sim, call, header)
    if _is_write(call):
        _check_write(sim, call, response)
    elif call.method in {"KV/Range", "KV/Txn"}:
        _check_read(sim, call, response)
    if call.method.startswith("Lease/") and call.method != "Lease/LeaseLeases":
        _check_lease(sim, call, response)
    elif call.method == "Maintenance/HashKV" and sim.oracle.model.keys[call.request.revision]:
        # Without a live key, the hash depends on the progress of compaction, as in stock.
        key = call.request.revision, response.compact_revision
        name, value = sim.hashes.setdefault(key, (call.machine.name, response.hash))
        sim.kernel.check(value == response.hash, "unequal hashes", lambda: f"{name} at {key}")
    elif call.method == "Cluster/MemberList":
        listed = {one.ID: (one.peerURLs[0], one.isLearner) for one in response.members}
        is_possible = any(state.members == listed for state in _during(sim, call))
        sim.kernel.check(is_possible, "stale read", lambda: f"members {listed}")
    elif call.method.startswith("Cluster/") or call.method == "Maintenance/Downgrade":
        is_done = any(_is_done(call, response, state) for state in _during(sim, call))
        sim.kernel.check(is_done, "lost change", lambda: describe(call.method, call.request))


def _is_done(call: Call, response: Any, state: Summary) -> bool:
    """Return whether a state explains the success of a membership or downgrade request."""
    request = call.request
    match call.method.partition("/")[2]:
        case "MemberAdd":
            return state.members.get(response.member.ID) == (*request.peerURLs, request.isLearner)
        case "MemberPromote":
            return request.ID in state.voters
        case "MemberUpdate":
            return request.ID in state.members
        case "MemberRemove":
            return request.ID in state.removed
    if request.action == request.CANCEL:
        return state.downgrade_target is None
    if request.action == request.ENABLE:
        return state.downgrade_target == minor_of(request.version)
    return _downgrade_error(request, state) is None and minor_of(response.version) == state.version


def _downgrade_error(request: rpc.DowngradeRequest, state: Summary) -> type[WireError] | None:
    if request.action == request.CANCEL:
        return None if state.downgrade_target else errors.NoInflightDowngradeError
    if not request.version.startswith("3."):
        return errors.WrongDowngradeVersionError
    if minor_of(request.version) + 1 != state.version:
        return errors.InvalidDowngradeTargetError
    return errors.DowngradeInProgressError if state.downgrade_target else None


def _check_header(sim: Simulation, call: Call, header: rpc.ResponseHeader) -> None:
    oracle = sim.oracle
    revision = oracle.states[call.applied_index].revision
    term = max(call.seen_term, oracle.log[call.applied_index].term)
    sim.kernel.check(
        revision <= header.revision <= oracle.model.now.revision and header.raft_term >= term,
        "header",
        lambda: f"{call.machine} was at revision {revision} and term {term}",
    )


def _bare(response: Any) -> Any:
    copy = type(response)()
    copy.CopyFrom(response)
    copy.ClearField("header")
    for one in getattr(copy, "responses", ()):
        getattr(one, one.WhichOneof("response")).ClearField("header")
    return copy


def _check_write(sim: Simulation, call: Call, response: Any) -> None:
    outcome, check = sim.oracle.outcomes.get(_key(call)), sim.kernel.check
    check(outcome is not None, "lost write", lambda: describe(call.method, call.request))
    revision = sim.oracle.states[outcome.index].revision
    check(
        (_bare(response), response.header.revision) == (outcome.response, revision),
        "wrong response",
        lambda: f"expected at revision {revision}: {describe(call.method, outcome.response)}",
    )


def _check_read(sim: Simulation, call: Call, response: Any) -> None:
    oracle, check, request = sim.oracle, sim.kernel.check, call.request
    revision = response.header.revision
    if call.method == "KV/Range":
        expected = read(oracle.model.keys[request.revision or revision], request)
    else:
        keys = oracle.model.keys[revision]
        expected = rpc.TxnResponse(succeeded=all(holds(one, keys) for one in request.compare))
        for one in request.success if expected.succeeded else request.failure:
            expected.responses.add(response_range=read(keys, one.request_range))
    check(_bare(response) == expected, "wrong response", lambda: describe("expected", expected))
    if getattr(request, "serializable", False):
        return
    possible = [state for state in _during(sim, call) if state.revision == revision]
    check(
        possible,
        "stale read",
        lambda: (
            f"{call.machine} read at revision {revision}, after revision"
            f" {oracle.states[call.committed_index].revision} was committed"
        ),
    )
    quorum.check_linearizable(sim, call)
    check(
        any(
            not state.auth_enabled or call.user == ROOT or (call.user and state.app_has_access)
            for state in _during(sim, call)
        ),
        "unauthorized read",
        lambda: f"by {call.user!r}",
    )


def _check_lease(sim: Simulation, call: Call, response: Any) -> None:
    lease_id, method = call.request.ID, call.method.removeprefix("Lease/Lease")
    exists = method != "Revoke" and (response.TTL > 0 or getattr(response, "grantedTTL", 0) > 0)
    sim.kernel.check(
        any((lease_id in state.leases) == exists for state in _during(sim, call)),
        "stale lease",
        lambda: f"{call.machine} says that lease {lease_id} {'exists' if exists else 'is gone'}",
    )
