"""The model's answer to a call that goes through no entry of its own, in one state.

`responses` and `refusals` look for a state during the call in which that is the member's answer.
"""

import re
from collections.abc import Iterator
from typing import Any

from kvorum import errors
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.model.model import Model, Summary, minor_of
from tests.simulation.model.model_keys import is_read_only, parts, require
lazy from tests.simulation.clients.client import Call
lazy from tests.simulation.model.oracle import Oracle

_ENTRY_KINDS = {
    "KV/Put": "put",
    "KV/DeleteRange": "delete_range",
    "KV/Compact": "compaction",
    "Lease/LeaseGrant": "lease_grant",
    "Lease/LeaseRevoke": "lease_revoke",
    "Auth/AuthEnable": "auth_enable",
    "Auth/AuthDisable": "auth_disable",
}
_AUTH_CHANGE = re.compile(r"Auth/(User|Role)(?!Get|List)")


def entry_kind(call: Call) -> str | None:
    """Return the kind of the entry that a call proposes, if it is a write."""
    method, request = call.method, call.request
    if method == "KV/Txn":
        return None if is_read_only(request) else "txn"
    if method == "Maintenance/Alarm":
        return None if request.action == request.GET else "alarm"
    if _AUTH_CHANGE.match(method):
        return "_".join(re.findall("[A-Z][a-z]+", method)).lower()
    return _ENTRY_KINDS.get(method)


def is_local(call: Call) -> bool:
    """Return whether a member may answer from its own state, however old that is."""
    method, request = call.method, call.request
    if method == "KV/Txn":
        ranges = (one for kind, one in parts(request) if kind == "range")
        return is_read_only(request) and all(one.serializable for one in ranges)
    if method == "Cluster/MemberList":
        return not request.linearizable
    is_serializable = getattr(request, "serializable", False)
    return is_serializable or method in {"Lease/LeaseLeases", "Maintenance/HashKV"}


def since(oracle: Oracle, index: int) -> Iterator[Summary]:
    """Yield each state from an index on."""
    last = None
    for state in oracle.states[index:]:
        if state is not last:
            yield (last := state)


def during(oracle: Oracle, call: Call) -> Iterator[Summary]:
    """Yield the states at which a call may take effect."""
    return since(oracle, call.applied_index if is_local(call) else call.committed_index)


def answer(model: Model, call: Call, state: Summary) -> Any:
    """Return the response without its header, or None if it is not modelled. Raises Rejected."""
    request, auth = call.request, state.auth
    match call.method.partition("/")[2]:
        case "Range" | "RangeStream":
            return model.begin(state).range(request)
        case "Txn":
            return model.begin(state).txn(request)
        case "AuthStatus":
            return rpc.AuthStatusResponse(enabled=auth.enabled, authRevision=auth.revision)
        case "UserList":
            return rpc.AuthUserListResponse(users=sorted(auth.users))
        case "RoleList":
            return rpc.AuthRoleListResponse(roles=sorted(auth.roles))
        case "UserGet":
            return rpc.AuthUserGetResponse(roles=sorted(auth.user(request.name).roles))
        case "RoleGet":
            fields = "key", "range_end", "permType"
            granted = [dict(zip(fields, one, strict=True)) for one in auth.role(request.role)]
            return rpc.AuthRoleGetResponse(perm=granted)
        case "Alarm":
            alarms = [{"memberID": one, "alarm": kind} for one, kind in sorted(state.alarms)]
            asked = [one for one in alarms if request.alarm in {rpc.NONE, one["alarm"]}]
            return rpc.AlarmResponse(alarms=asked)
        case "MemberList":
            return rpc.MemberListResponse(
                members=[member(state, one) for one in sorted(state.members)]
            )
    check_possible(model, call, state)
    return None


def member(state: Summary, member_id: int) -> rpc.Member:
    peer_urls, name, client_urls = state.attributes[member_id]
    is_learner = member_id not in state.voters
    return rpc.Member(
        ID=member_id, name=name, peerURLs=peer_urls, clientURLs=client_urls, isLearner=is_learner
    )


def check_possible(model: Model, call: Call, state: Summary) -> None:
    """Raise `Rejected` if a login or an operator's request fails in a state."""
    request = call.request
    match call.method.partition("/")[2]:
        case "Authenticate":
            require(state.auth.enabled, errors.AuthNotEnabledError)
            user = state.auth.users.get(request.name)
            require(user and user.accepts(request.password), errors.AuthFailedError)
        case "HashKV":
            require(request.revision <= state.revision, errors.FutureRevisionError)
            require(not 0 < request.revision < state.compacted, errors.CompactedError)
        case "MoveLeader":
            require(request.targetID in state.voters, errors.BadLeaderTransfereeError)
        case "Downgrade":
            _check_downgrade(request, state)
        case "MemberAdd":
            require(not state.is_taken(request.peerURLs), errors.PeerUrlExistsError)
            has_room = len(state.members) - len(state.voters) < model.config.max_learners
            require(has_room or not request.isLearner, errors.TooManyLearnersError)
        case "MemberUpdate":
            require(request.ID in state.members, errors.MemberNotFoundError)
            is_taken = state.is_taken(request.peerURLs, but_by=request.ID)
            require(not is_taken, errors.PeerUrlExistsError)
        case "MemberRemove":
            require(request.ID in state.members, errors.MemberNotFoundError)
        case "MemberPromote":
            require(request.ID in state.members, errors.MemberNotFoundError)
            require(request.ID not in state.voters, errors.MemberNotLearnerError)


def _check_downgrade(request: rpc.DowngradeRequest, state: Summary) -> None:
    if request.action == request.CANCEL:
        require(state.downgrade_target, errors.NoInflightDowngradeError)
        return
    require(request.version.startswith("3."), errors.WrongDowngradeVersionError)
    require(minor_of(request.version) + 1 == state.version, errors.InvalidDowngradeTargetError)
    require(not state.downgrade_target, errors.DowngradeInProgressError)


def leaves_too_few_started(call: Call, state: Summary) -> bool:
    """Return whether `--strict-reconfig-check` refuses a change: a quorum must have started."""
    started = {one: bool(state.attributes[one].name) for one in state.voters}
    match call.method.partition("/")[2]:
        case "MemberAdd" if not call.request.isLearner and [*started.values()] != [True]:
            started[0] = False
        case "MemberPromote":
            started[0] = True
        case "MemberRemove" if call.request.ID in started:
            del started[call.request.ID]
        case _:
            return False
    return 2 * sum(started.values()) <= len(started)
