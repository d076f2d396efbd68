"""The auth check: RBAC decisions. While authentication is disabled, everything is permitted.

The `check_*` methods run when a request arrives. `check_entry` repeats the check at apply, from
replicated state alone, so that all members decide alike. That is the only check of a write that a
stock member proposes, also of one that it denies. So it follows the latest patch releases at every
cluster version: a difference from unpatched stock drops a forbidden write, and never applies one.

Source: responses of stock 3.4.23, 3.5.36 and 3.6.16, and what they apply of each other's entries.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple, Protocol, final

from kvorum.auth.permissions import KeyRanges, UserPermissions
from kvorum.auth.store import AuthStore
from kvorum.errors import (
    AuthOldRevisionError,
    PermissionDeniedError,
    UserEmptyError,
    UserNotFoundError,
    WireError,
)
from kvorum.proto import raft_auth_pb2
from kvorum.proto.fast_requests import FastTxn
from kvorum.proto.rpc_pb2 import (
    AuthDisableRequest,
    AuthEnableRequest,
    DeleteRangeRequest,
    LeaseRevokeRequest,
    PutRequest,
    TxnRequest,
)
from kvorum.proto.txns import txn_parts


class AuthInfo(NamedTuple):
    """The identity in a Raft entry's header."""

    user: bytes
    revision: int
    """The auth revision at which the user was authenticated; 0 if anonymous."""


ANONYMOUS: Final = AuthInfo(b"", 0)

NEVER_STALE: Final = 2**63 - 1
"""An auth revision that no change of users or roles overtakes."""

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


class LeaseKeys(Protocol):
    """The keys attached to leases. An unknown lease has none."""

    def has_keys(self, lease_id: int) -> bool: ...
    def all_keys(
        self,
        lease_id: int,
        predicate: Callable[[bytes], bool],
        holds_between: Callable[[bytes, bytes], bool],
    ) -> bool: ...


@final
class Authorizer:
    """Checks requests against users' permissions.

    A denial is UserEmptyError (anonymous), AuthOldRevisionError (users or roles have changed since
    authentication), UserNotFoundError or PermissionDeniedError.

    Args:
        store: the users and roles.
        leases: the keys of each lease.
        checks_leases: returns whether the cluster version checks a lease's keys; 3.2 does not.
        on_strict_denial: called for a denied entry that unpatched stock would apply.
    """

    def __init__(
        self,
        store: AuthStore,
        leases: LeaseKeys,
        *,
        checks_leases: Callable[[], bool] = lambda: True,
        on_strict_denial: Callable[[AuthInfo, WireError], None] = lambda _who, _error: None,
    ) -> None:
        self._store = store
        self._leases = leases
        self._on_strict_denial = on_strict_denial
        self._checks_leases = checks_leases
        self._entry_checks: dict[type, Callable[[AuthInfo, Any], None]] = {
            PutRequest: self._check_put_entry,
            DeleteRangeRequest: self.check_delete_range,
            TxnRequest: self._check_txn_entry,
            LeaseRevokeRequest: self._check_revoke_entry,
            **dict.fromkeys(_ADMIN, lambda auth_info, _request: self.check_admin(auth_info)),
        }

    # Raft entries.

    def check_entry(self, auth_info: AuthInfo, request: Any) -> None:
        """Check a committed request as every member of the cluster does."""
        check = self._entry_checks.get(request.__class__)
        if check is not None and self._store.enabled:
            check(auth_info, request)

    def _check_put_entry(self, auth_info: AuthInfo, request: PutRequest) -> None:
        self.check_put(auth_info, request, with_lease=not request.lease or self._checks_leases())

    def _check_revoke_entry(self, auth_info: AuthInfo, request: LeaseRevokeRequest) -> None:
        if self._checks_leases():  # a 3.2 leader revokes an expired lease anonymously
            self.check_lease_write(auth_info, request.ID)

    def _check_txn_entry(self, auth_info: AuthInfo, request: TxnRequest | FastTxn) -> None:
        try:
            self.check_txn(auth_info, request, with_lease=self._checks_leases())
        except WireError as error:
            message = request.message() if isinstance(request, FastTxn) else request
            if self._passes_unpatched(auth_info, message):
                self._on_strict_denial(auth_info, error)
            raise

    def _passes_unpatched(self, auth_info: AuthInfo, request: TxnRequest) -> bool:
        """Return whether stock without the fixes of CVE-2026-33343 and CVE-2026-44283 permits it.

        That overlooks nested transactions, and the lease and `prev_kv` of a put.
        """
        parts = [
            (kind, PutRequest(key=part.key) if kind == "request_put" else part)
            for kind, part in txn_parts(request, nested=False)
        ]
        try:
            self.check_txn_parts(auth_info, parts)
        except WireError:
            return False
        return True

    def identity_for_entry(self, auth_info: AuthInfo, request: Any) -> AuthInfo:
        """Return the identity to record in the header of the entry for `request`."""
        if request.__class__ is LeaseRevokeRequest and self.is_root(auth_info):
            # Stock before 3.5.10 denies root's revoke if an RBAC change overtakes it; later
            # versions apply it. With this revision all of them apply it.
            return AuthInfo(auth_info.user, NEVER_STALE)
        return auth_info

    # Requests.

    def check_put(
        self, auth_info: AuthInfo, request: PutRequest, *, with_lease: bool = True
    ) -> None:
        self.check_write(auth_info, request.key)
        if request.lease and with_lease:
            self.check_lease_write(auth_info, request.lease)
        if request.prev_kv:
            self.check_read(auth_info, request.key)

    def check_delete_range(self, auth_info: AuthInfo, request: DeleteRangeRequest) -> None:
        self.check_write(auth_info, request.key, request.range_end)
        if request.prev_kv:
            self.check_read(auth_info, request.key, request.range_end)

    def check_txn(
        self, auth_info: AuthInfo, request: TxnRequest | FastTxn, *, with_lease: bool = True
    ) -> None:
        """Check both branches: otherwise the outcome would reveal the result of the compares."""
        if isinstance(request, FastTxn):  # it compares one key, and then puts or gets it
            self.check_read(auth_info, request.key)
            self.check_write(auth_info, request.key)
            if request.lease and with_lease:
                self.check_lease_write(auth_info, request.lease)
            return
        # Root skips the parts, unless its auth revision is stale, for which they raise.
        if auth_info.revision < self._store.revision or not self.is_root(auth_info):
            self.check_txn_parts(auth_info, txn_parts(request), with_lease=with_lease)

    def check_txn_parts(
        self, auth_info: AuthInfo, parts: Iterable[tuple[str, Any]], *, with_lease: bool = True
    ) -> None:
        for kind, part in parts:
            if kind in {"compare", "request_range"}:
                self.check_read(auth_info, part.key, part.range_end)
            elif kind == "request_delete_range":
                self.check_delete_range(auth_info, part)
            elif kind == "request_put":
                self.check_put(auth_info, part, with_lease=with_lease)

    # Keys, leases and the root role.

    def check_read(self, auth_info: AuthInfo, key: bytes, range_end: bytes = b"") -> None:
        if self._store.enabled:
            permissions = self.permissions_of(auth_info)
            if not (permissions.is_root or permissions.reads.covers(key, range_end)):
                raise PermissionDeniedError

    def check_write(self, auth_info: AuthInfo, key: bytes, range_end: bytes = b"") -> None:
        if self._store.enabled:
            permissions = self.permissions_of(auth_info)
            if not (permissions.is_root or permissions.writes.covers(key, range_end)):
                raise PermissionDeniedError

    def check_lease_read(self, auth_info: AuthInfo, lease_id: int) -> None:
        """Require read permission on every key attached to the lease."""
        if self._must_check_keys(auth_info, lease_id):
            self._check_lease_keys(lease_id, self.permissions_of(auth_info).reads)

    def check_lease_write(self, auth_info: AuthInfo, lease_id: int) -> None:
        """Renewing, revoking or attaching to a lease requires permission to write its keys."""
        if self._must_check_keys(auth_info, lease_id):
            self._check_lease_keys(lease_id, self.permissions_of(auth_info).writes)

    def _check_lease_keys(self, lease_id: int, permitted: KeyRanges) -> None:
        if not self._leases.all_keys(lease_id, permitted.covers, permitted.covers_between):
            raise PermissionDeniedError

    def _must_check_keys(self, auth_info: AuthInfo, lease_id: int) -> bool:
        # Root passes even with a stale auth revision, as in stock since 3.5.10.
        return (
            self._store.enabled and self._leases.has_keys(lease_id) and not self.is_root(auth_info)
        )

    def check_admin(self, auth_info: AuthInfo) -> None:
        if not self._store.enabled:
            return
        if not auth_info.user:
            raise UserEmptyError
        permissions = self._store.permissions_of(auth_info.user)
        if permissions is None:  # a certificate's common name, or a user who was just deleted
            raise UserNotFoundError
        if not permissions.is_root:
            raise PermissionDeniedError

    def is_root(self, auth_info: AuthInfo) -> bool:
        permissions = self._store.permissions_of(auth_info.user)
        return permissions is not None and permissions.is_root

    def permissions_of(self, auth_info: AuthInfo) -> UserPermissions:
        """Return a user's permissions. Raises for an anonymous, stale or unknown identity."""
        if auth_info.revision == 0:
            raise UserEmptyError
        if auth_info.revision < self._store.revision:
            raise AuthOldRevisionError
        permissions = self._store.permissions_of(auth_info.user)
        if permissions is None:
            raise PermissionDeniedError
        return permissions
