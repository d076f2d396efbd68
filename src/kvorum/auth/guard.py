"""Who may do what, while authentication is enabled. While it is disabled, everybody may.

A write is judged when its entry is applied, on every member alike: by the users and roles that the
log has made until then, and by the user and revision that the entry names. So the rules are those
of the presented version, holes included: 3.5.1 and 3.4 look neither into nested transactions nor at
what a put in a transaction reads or attaches. `check_whole` is for the door of a member, where
nobody gets through these holes, whatever version is presented.

Source: answers of stock 3.4.23, 3.5.1 and 3.6.16, and what they apply of each other's entries.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple, final

from kvorum.auth.rights import Rights
from kvorum.auth.store import AuthStore
from kvorum.errors import (
    AuthOldRevisionError,
    Code,
    PermissionDeniedError,
    StatusError,
    UserEmptyError,
    UserNotFoundError,
)
from kvorum.proto import raft_auth_pb2
from kvorum.proto.rpc_pb2 import (
    AuthDisableRequest,
    AuthEnableRequest,
    DeleteRangeRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
)
from kvorum.proto.stand_ins import PlainTxn


class AuthInfo(NamedTuple):
    """Who asks, as a log entry tells it."""

    user: bytes
    revision: int
    """Of users and roles when the user was known to be this one; 0: nobody says who asks."""


NOBODY: Final = AuthInfo(b"", 0)

_ADMIN: Final = (
    AuthEnableRequest,
    AuthDisableRequest,
    raft_auth_pb2.AuthUserAddRequest,
    raft_auth_pb2.AuthUserDeleteRequest,
    raft_auth_pb2.AuthUserChangePasswordRequest,
    raft_auth_pb2.AuthUserGrantRoleRequest,
    raft_auth_pb2.AuthUserRevokeRoleRequest,
    raft_auth_pb2.AuthRoleAddRequest,
    raft_auth_pb2.AuthRoleDeleteRequest,
    raft_auth_pb2.AuthRoleGrantPermissionRequest,
    raft_auth_pb2.AuthRoleRevokePermissionRequest,
)
"""Requests that need the root role."""


@final
class Guard:
    """Decides who may do what while authentication is enabled.

    What is not permitted raises an error, and nothing was changed.

    It is UserEmptyError (nobody says who asks), AuthOldRevisionError (users or roles have changed
    since the user was known) or PermissionDeniedError.

    Args:
        store: the users and roles.
        keys_of: the keys that are attached to a lease, by its id; none for an unknown lease.
        has_newer_rules: those of 3.6.
    """

    def __init__(
        self,
        store: AuthStore,
        keys_of: Callable[[int], Iterable[bytes]],
        *,
        has_newer_rules: bool,
    ) -> None:
        self._store = store
        self._keys_of = keys_of
        self._has_newer_rules = has_newer_rules
        self._checks: dict[type, Callable[[AuthInfo, Any], None]] = {
            PutRequest: self._put,
            DeleteRangeRequest: self._delete_range,
            RangeRequest: self._range,
            TxnRequest: self._txn_whole if has_newer_rules else self._txn,
            LeaseRevokeRequest: self._lease_revoke,
            **dict.fromkeys(_ADMIN, self._admin),
        }

    def check(self, who: AuthInfo, request: Any) -> None:
        """Judge a request as every member of the presented version does."""
        check = self._checks.get(request.__class__)
        if check is not None and self._store.enabled:
            check(who, request)

    def check_whole(self, who: AuthInfo, request: TxnRequest) -> None:
        """Judge a transaction with all that is in it, whatever version is presented."""
        if self._store.enabled:
            self._txn_whole(who, request)

    def check_read(self, who: AuthInfo, key: bytes, range_end: bytes = b"") -> None:
        if self._store.enabled:
            self._read(who, key, range_end)

    def check_lease_read(self, who: AuthInfo, lease_id: int) -> None:
        """To be told the keys of a lease, one has to be permitted to read them."""
        for key in self._keys_of(lease_id):
            self.check_read(who, key)

    def check_lease_write(self, who: AuthInfo, lease_id: int) -> None:
        """To keep a lease, or to end it, is to keep or to delete its keys."""
        if self._store.enabled:
            self._lease_write(who, lease_id)

    def check_admin(self, who: AuthInfo) -> None:
        if self._store.enabled:
            self._admin(who, None)

    # By request.

    def _range(self, who: AuthInfo, request: RangeRequest) -> None:
        self._read(who, request.key, request.range_end)

    def _put(self, who: AuthInfo, request: PutRequest) -> None:
        self._write(who, request.key, b"")
        if request.lease:
            self._lease_write(who, request.lease)
        if request.prev_kv:
            self._read(who, request.key, b"")

    def _delete_range(self, who: AuthInfo, request: DeleteRangeRequest) -> None:
        self._write(who, request.key, request.range_end)
        if request.prev_kv:
            self._read(who, request.key, request.range_end)

    def _txn_whole(self, who: AuthInfo, request: TxnRequest) -> None:
        self._txn(who, request, whole=True)

    def _txn(self, who: AuthInfo, request: TxnRequest, *, whole: bool = False) -> None:
        if isinstance(request, PlainTxn):
            request = request.message()
        # Both branches, whichever will be taken: else its outcome would tell what was compared.
        for compare in request.compare:
            self._read(who, compare.key, compare.range_end)
        for operation in (*request.success, *request.failure):
            kind = operation.WhichOneof("request")
            if kind == "request_range":
                self._range(who, operation.request_range)
            elif kind == "request_delete_range":
                self._delete_range(who, operation.request_delete_range)
            elif kind == "request_put" and whole:
                self._put(who, operation.request_put)
            elif kind == "request_put":
                self._write(who, operation.request_put.key, b"")
            elif kind == "request_txn" and whole:
                self._txn_whole(who, operation.request_txn)

    def _lease_revoke(self, who: AuthInfo, request: LeaseRevokeRequest) -> None:
        self._lease_write(who, request.ID)

    def _lease_write(self, who: AuthInfo, lease_id: int) -> None:
        for key in self._keys_of(lease_id):
            self._write(who, key, b"")

    def _admin(self, who: AuthInfo, _: Any) -> None:
        if not who.user:
            raise UserEmptyError
        rights = self._store.rights(who.user)
        if rights is None:  # the name of a certificate, or somebody who was deleted just now
            raise UserNotFoundError
        if not rights.is_root:
            raise PermissionDeniedError

    # By key.

    def _read(self, who: AuthInfo, key: bytes, range_end: bytes) -> None:
        rights = self._rights(who)
        if not (rights.is_root or rights.reads.covers(key, range_end)):
            raise PermissionDeniedError

    def _write(self, who: AuthInfo, key: bytes, range_end: bytes) -> None:
        rights = self._rights(who)
        if not (rights.is_root or rights.writes.covers(key, range_end)):
            raise PermissionDeniedError

    def _rights(self, who: AuthInfo) -> Rights:
        if who.revision == 0:
            raise UserEmptyError
        if who.revision < self._store.revision:
            # A right may have been taken away between the member's look and this entry.
            if self._has_newer_rules:
                raise AuthOldRevisionError
            raise StatusError(Code.UNKNOWN, "auth: revision in header is old")
        rights = self._store.rights(who.user)
        if rights is None:
            raise PermissionDeniedError
        return rights
