"""The RBAC policy: what each RPC requires with auth enabled. Unlisted RPCs are denied.

A rule reads the request, users and roles, and the keys of a lease; never the key-value store. The
rules are those of stock 3.6 for every emulated version: 3.4.33 and 3.5.26 lack several of them
(docs/internals/threat-model.md). Only AuthStatus differs: it is open to all since 3.7. As in stock,
a malformed request is reported before a missing permission.

Source: responses of stock 3.4.23, 3.5.36 and 3.6.16 (`tests/support/interop/auth_matrix.py`).
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from kvorum.auth import AuthInfo, Authorizer, AuthStore
from kvorum.errors import Code, PermissionDeniedError, StatusError, WireError
from kvorum.mvcc import checks
from kvorum.mvcc.range_stream import check_range_stream
from kvorum.mvcc.version_compat import Rules
from kvorum.proto.fast_requests import FastGet, FastTxn
from kvorum.proto.ranges import prefix_end
from kvorum.proto.rpc_pb2 import AlarmRequest
from kvorum.proto.txns import txn_parts
from kvorum.proto.versions import Version
from kvorum.server.api.cluster import check_url_count
from kvorum.server.membership.reconfiguration import checked_urls
from kvorum.server.options import ServerOptions
from kvorum.server.scheduling.steps import in_steps

RANGE: Final = "/etcdserverpb.KV/Range"
RANGE_STREAM: Final = "/etcdserverpb.KV/RangeStream"
DELETE_RANGE: Final = "/etcdserverpb.KV/DeleteRange"
TXN: Final = "/etcdserverpb.KV/Txn"
WATCH: Final = "/etcdserverpb.Watch/Watch"
LEASE_GRANT: Final = "/etcdserverpb.Lease/LeaseGrant"
LEASE_REVOKE: Final = "/etcdserverpb.Lease/LeaseRevoke"
LEASE_KEEP_ALIVE: Final = "/etcdserverpb.Lease/LeaseKeepAlive"
SNAPSHOT: Final = "/etcdserverpb.Maintenance/Snapshot"
ALARM: Final = "/etcdserverpb.Maintenance/Alarm"
MEMBER_PROMOTE: Final = "/etcdserverpb.Cluster/MemberPromote"


class Subject(Protocol):
    """The caller, as a rule sees it."""

    auth: AuthStore
    authorizer: Authorizer
    options: ServerOptions
    rules: Rules

    def auth_info(self) -> AuthInfo:
        """Return the identity, which may be `ANONYMOUS`. Raises InvalidAuthTokenError."""
        ...

    def user(self) -> AuthInfo:
        """Return the identity. Raises UserEmptyError if it is anonymous."""
        ...

    def key_user(self) -> AuthInfo:
        """Return the identity. Raises AuthOldRevisionError if its token is ahead of this member."""
        ...


class LongCheck(Exception):
    """Raised by a rule whose check would block the event loop: use `Rule.check_in_steps`."""


def _unchanged(error: WireError, _version: Version) -> WireError:
    return error


class Rule(NamedTuple):
    """The requirement of one RPC. On a stream, every client message is checked."""

    check: Callable[[Subject, Any], object]
    denial: Callable[[WireError, Version], WireError] = _unchanged
    """Converts a denial to the emulated version's error."""
    is_linearizable: bool = False
    """Check only after this member has caught up: stock checks these RPCs through Raft."""
    catches_up: bool = False
    """Catch up first if there is a leader: apply cannot tell that the caller's token has ended."""
    is_rechecked: bool = False
    """A read that may wait: check again before its response is released."""
    is_in_band: bool = False
    """The method reports a denial in a response, so it calls the check itself."""
    check_in_steps: Callable[[Subject, Any], Awaitable[None]] | None = None


def rule_of(path: str) -> Rule:
    return POLICY.get(path, _DENY)


# Keys.


def _range(subject: Subject, request: Any) -> None:
    if not isinstance(request, FastGet):  # a plain read of one key is always well-formed
        checks.check_range(request, subject.rules)
    subject.authorizer.check_read(subject.key_user(), request.key, request.range_end)


def _range_stream(subject: Subject, request: Any) -> None:
    check_range_stream(request, subject.rules)
    _range(subject, request)


def _put(subject: Subject, request: Any) -> None:
    checks.check_put(request)
    subject.authorizer.check_put(subject.key_user(), request)


def _delete_range(subject: Subject, request: Any) -> None:
    checks.check_delete_range(request)
    subject.authorizer.check_delete_range(subject.key_user(), request)


def _txn(subject: Subject, request: Any) -> None:
    if not isinstance(request, FastTxn):  # a plain compare-and-put is always well-formed
        validate = partial(checks.check_txn, request, subject.rules, subject.options.max_txn_ops)
        if validate(nested=False) == checks.UNCHECKED:  # it has nested transactions
            if _is_larger(request, checks.NESTED_INLINE_BYTES_MAX):
                raise LongCheck
            validate()
    auth_info = subject.key_user()
    if auth_info.user and auth_info.revision < subject.auth.revision:
        # This raises: a stale token is denied even if no key is named.
        subject.authorizer.permissions_of(auth_info)
    subject.authorizer.check_txn(auth_info, request)


def _is_larger(request: Any, size_bytes: int) -> bool:
    """Return whether a transaction exceeds a size. Counts first: `ByteSize` encodes all of it."""
    txns, parts = [request], 0
    for txn in txns:  # nested ones are appended below
        parts += len(txn.compare) + len(txn.success) + len(txn.failure)
        if 2 * parts > size_bytes:  # each has a tag and a length
            return True
        for branch in (txn.success, txn.failure):
            txns += [op.request_txn for op in branch if op.HasField("request_txn")]
    return bool(request.ByteSize() > size_bytes)


async def _long_txn(subject: Subject, request: Any) -> None:
    auth_info = subject.key_user()
    async for parts in in_steps(txn_parts(request)):
        subject.authorizer.check_txn_parts(auth_info, parts)
    # This raises if users or roles have changed between two steps.
    subject.authorizer.permissions_of(auth_info)


def _watch(subject: Subject, create: Any) -> None:
    subject.authorizer.check_read(subject.auth_info(), create.key or b"\0", create.range_end)


# Leases.


def _lease_write(subject: Subject, request: Any) -> None:
    subject.authorizer.check_lease_write(subject.user(), request.ID)


def _lease_time_to_live(subject: Subject, request: Any) -> None:
    auth_info = subject.user()
    if request.keys:
        subject.authorizer.check_lease_read(auth_info, request.ID)


# Locks and elections. Each request that they make internally passes the gate as well.


def _reads_name(subject: Subject, request: Any) -> None:
    prefix = request.name + b"/"
    subject.authorizer.check_read(subject.key_user(), prefix, prefix_end(prefix))


def _writes_leader_key(subject: Subject, request: Any) -> None:
    if request.leader.key:  # else the method rejects the request as malformed
        subject.authorizer.check_write(subject.key_user(), request.leader.key)


def _as_unknown(error: WireError, _version: Version) -> WireError:
    return StatusError(Code.UNKNOWN, error.message)


# Members, maintenance, users and roles.


def _deny(_subject: Subject, _request: Any) -> None:
    raise PermissionDeniedError


def _anyone(_subject: Subject, _request: Any) -> None:
    return


def _user(subject: Subject, _request: Any) -> None:
    subject.user()


def _root(subject: Subject, _request: Any) -> None:
    subject.authorizer.check_admin(subject.auth_info())


def _member_add(subject: Subject, request: Any) -> None:
    check_url_count(request.peerURLs)
    checked_urls(request.peerURLs)  # raises for an invalid URL
    _root(subject, request)


def _alarm(subject: Subject, request: Any) -> None:
    (_user if request.action == AlarmRequest.GET else _root)(subject, request)


def _auth_status(subject: Subject, request: Any) -> None:
    if subject.options.version < Version(3, 7):
        _root(subject, request)
    else:
        subject.auth_info()  # anyone may ask, but not with an invalid token


def _user_get(subject: Subject, request: Any) -> None:
    if request.name != subject.auth_info().user:
        _root(subject, request)


def _role_get(subject: Subject, request: Any) -> None:
    if not subject.auth.has_role(subject.auth_info().user, request.role):
        _root(subject, request)


def _as_maintenance(error: WireError, version: Version) -> WireError:
    """Convert a denial to the code and text that Maintenance has before 3.6."""
    if version >= Version(3, 6):
        return error
    text = error.message.replace("etcdserver: user name not", "auth: user not")
    return StatusError(Code.UNKNOWN, text.replace("etcdserver:", "auth:"))


_DENY: Final = Rule(_deny)
_ANYONE: Final = Rule(_anyone)
_USER: Final = Rule(_user)
_USER_READ: Final = Rule(_user, is_rechecked=True)
_ROOT: Final = Rule(_root, catches_up=True)
_ROOT_READ: Final = Rule(_root, is_linearizable=True, is_rechecked=True)
_MAINTENANCE_READ: Final = Rule(_root, _as_maintenance, is_rechecked=True)
_MAINTENANCE: Final = Rule(_root, _as_maintenance)

POLICY: Final[Mapping[str, Rule]] = {
    RANGE: Rule(_range),
    RANGE_STREAM: Rule(_range_stream),
    "/etcdserverpb.KV/Put": Rule(_put),
    DELETE_RANGE: Rule(_delete_range),
    TXN: Rule(_txn, check_in_steps=_long_txn),
    "/etcdserverpb.KV/Compact": _ROOT,
    WATCH: Rule(_watch, is_in_band=True),
    LEASE_GRANT: _USER,
    LEASE_REVOKE: Rule(_lease_write),
    LEASE_KEEP_ALIVE: Rule(_lease_write),
    "/etcdserverpb.Lease/LeaseTimeToLive": Rule(_lease_time_to_live, is_rechecked=True),
    "/etcdserverpb.Lease/LeaseLeases": _USER_READ,  # the method checks the keys of each lease
    "/etcdserverpb.Cluster/MemberList": _USER_READ,
    "/etcdserverpb.Cluster/MemberAdd": Rule(_member_add, catches_up=True),
    "/etcdserverpb.Cluster/MemberRemove": _ROOT,
    "/etcdserverpb.Cluster/MemberUpdate": _ROOT,
    MEMBER_PROMOTE: _ROOT,
    ALARM: Rule(_alarm, catches_up=True),
    "/etcdserverpb.Maintenance/Status": _USER,
    "/etcdserverpb.Maintenance/MoveLeader": _ROOT,
    "/etcdserverpb.Maintenance/Downgrade": _ROOT,
    "/etcdserverpb.Maintenance/Defragment": _MAINTENANCE,
    "/etcdserverpb.Maintenance/Hash": _MAINTENANCE_READ,
    "/etcdserverpb.Maintenance/HashKV": _MAINTENANCE_READ,
    SNAPSHOT: _MAINTENANCE,
    "/etcdserverpb.Auth/Authenticate": _ANYONE,
    "/etcdserverpb.Auth/AuthEnable": _ROOT,
    "/etcdserverpb.Auth/AuthDisable": _ROOT,
    "/etcdserverpb.Auth/AuthStatus": Rule(_auth_status, is_linearizable=True, is_rechecked=True),
    "/etcdserverpb.Auth/UserAdd": _ROOT,
    "/etcdserverpb.Auth/UserGet": Rule(_user_get, is_linearizable=True, is_rechecked=True),
    "/etcdserverpb.Auth/UserList": _ROOT_READ,
    "/etcdserverpb.Auth/UserDelete": _ROOT,
    "/etcdserverpb.Auth/UserChangePassword": _ROOT,
    "/etcdserverpb.Auth/UserGrantRole": _ROOT,
    "/etcdserverpb.Auth/UserRevokeRole": _ROOT,
    "/etcdserverpb.Auth/RoleAdd": _ROOT,
    "/etcdserverpb.Auth/RoleGet": Rule(_role_get, is_linearizable=True, is_rechecked=True),
    "/etcdserverpb.Auth/RoleList": _ROOT_READ,
    "/etcdserverpb.Auth/RoleDelete": _ROOT,
    "/etcdserverpb.Auth/RoleGrantPermission": _ROOT,
    "/etcdserverpb.Auth/RoleRevokePermission": _ROOT,
    "/v3lockpb.Lock/Lock": Rule(_reads_name, _as_unknown),
    "/v3lockpb.Lock/Unlock": Rule(
        lambda subject, request: subject.authorizer.check_write(subject.key_user(), request.key),
        _as_unknown,
    ),
    "/v3electionpb.Election/Campaign": Rule(_reads_name, _as_unknown),
    "/v3electionpb.Election/Leader": Rule(_reads_name, _as_unknown),
    "/v3electionpb.Election/Observe": Rule(_reads_name, _as_unknown),
    "/v3electionpb.Election/Proclaim": Rule(_writes_leader_key, _as_unknown),
    "/v3electionpb.Election/Resign": Rule(_writes_leader_key, _as_unknown),
    "/grpc.health.v1.Health/Check": _ANYONE,
    "/grpc.health.v1.Health/List": _ANYONE,
    "/grpc.health.v1.Health/Watch": _ANYONE,
    "/kvorum.Insight/Busiest": _MAINTENANCE_READ,
}
