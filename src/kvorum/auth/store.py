"""The auth store: a cluster's users and roles.

Every member applies the Raft log's auth requests here. Rows are byte for byte those of stock,
because snapshots move between both kinds of members. Everything is read from the backend, as
changes are rare. `kvorum.auth.authorizer` makes the access decisions.

Source: responses, Raft entries and rows of stock 3.4.23, 3.5.1 and 3.6.
"""

import re
from binascii import a2b_base64
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Final, final

from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.auth.account import Account
from kvorum.auth.logouts import Logouts
from kvorum.auth.passwords import COST, rehash_password
from kvorum.auth.permissions import UserPermissions
from kvorum.errors import (
    Code,
    CorruptionError,
    InvalidAuthMgmtError,
    PermissionNotGivenError,
    PermissionNotGrantedError,
    RoleEmptyError,
    RoleExistsError,
    RoleNotFoundError,
    RoleNotGrantedError,
    RootRoleNotGrantedError,
    RootUserNotExistError,
    StatusError,
    UserEmptyError,
    UserExistsError,
    UserNotFoundError,
)
from kvorum.golang.sort import go_sorted
from kvorum.proto.auth_pb2 import Permission, Role, User
from kvorum.storage.buckets import (
    AUTH,
    AUTH_ENABLED,
    AUTH_REVISION,
    AUTH_ROLES,
    AUTH_USERS,
    Bucket,
    decode_u64,
    encode_u64,
)
from kvorum.storage.damage import ADVICE, DamageError
lazy from kvorum.proto.raft_auth_pb2 import (
    AuthRoleAddRequest,
    AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest,
    AuthUserAddRequest,
    AuthUserChangePasswordRequest,
    AuthUserDeleteRequest,
    AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest,
)
lazy from kvorum.storage.backend import Backend

ROOT: Final = b"root"
"""The name of the superuser and of its role."""

RIGHTS_MAX: Final = 10_000
"""The size of the permission cache. Unknown user names count too."""

OPEN_END: Final = b"\0"
"""The `range_end` of an unbounded range."""

_ENABLED: Final = b"\x01"
_DISABLED: Final = b"\x00"

_BASE64: Final = re.compile(rb"([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?")


def _nothing(_user_name: bytes | None) -> None:
    """Ignore a logout: the default of `logged_out`."""


@final
class AuthStore:
    """A cluster's users and roles.

    Every change is atomic: it either raises a `WireError` or is applied completely.
    """

    def __init__(
        self,
        backend: Backend,
        *,
        has_newer_rules: bool,
        bcrypt_cost: int = COST,
        logged_out: Callable[[bytes | None], None] = _nothing,
        orders_by_end: Callable[[], bool] = lambda: False,
    ) -> None:
        """Load the auth revision from `backend`.

        Args:
            backend: stores the rows.
            has_newer_rules: report the root role with a permission for all keys, as 3.6 does.
            bcrypt_cost: for passwords that arrive unhashed in a Raft entry.
            logged_out: called when a user's tokens become invalid; with None, everyone's.
            orders_by_end: returns whether `permission_tree` breaks ties by range end, as 3.7 does.

        Raises:
            DecodeError: the stored revision is malformed.
        """
        self._has_newer_rules = has_newer_rules
        self._bcrypt_cost = bcrypt_cost
        self._logged_out = logged_out
        self._orders_by_end = orders_by_end
        self._rights: dict[bytes, UserPermissions | None] = {}
        self._accounts: dict[bytes, Account] = {}
        self.logouts = Logouts(backend)
        self._complete_since = 0
        """The revision since which this process has seen every change."""
        self.revision = 0
        """The auth revision: 1 for a new store, incremented by each change."""
        self.reload(backend)

    def reload(self, backend: Backend) -> None:
        """Reload from `backend`, after a leader's snapshot."""
        self._backend = backend
        self._rights.clear()
        self.enabled = backend.get(AUTH, AUTH_ENABLED) == _ENABLED
        previous, stored = self.revision, backend.get(AUTH, AUTH_REVISION)
        self.revision = 0 if stored is None else decode_u64(stored)
        if stored is None:
            self._changed()
        if self.revision != previous:  # any password may have changed
            self._complete_since = self.revision
            if previous:  # 0 is the first load, before any login here
                self._logged_out(None)
        for name, account in list(self._accounts.items()):
            row = backend.get(AUTH_USERS, name)
            if row is None:
                self._accounts.pop(name).is_deleted = True
            elif self.revision == previous:  # no change, but before 3.5 each member has its salt
                account.hashed = self._parsed(User, row).password
            else:
                account.set_password(self._parsed(User, row).password)

    # Reads.

    def account(self, name: bytes) -> Account | None:
        """Return an object that follows a user's changes, or None if the user does not exist."""
        if name not in self._accounts and (row := self._backend.get(AUTH_USERS, name)):
            self._accounts[name] = Account(self._parsed(User, row).password)
        return self._accounts.get(name)

    def user_names(self) -> list[bytes]:
        return self._names(AUTH_USERS)

    def role_names(self) -> list[bytes]:
        return self._names(AUTH_ROLES)

    def user(self, name: bytes) -> User:
        """Return a user. Raises UserNotFoundError."""
        row = self._backend.get(AUTH_USERS, name)
        if row is None:
            raise UserNotFoundError
        return self._parsed(User, row)

    def role(self, name: bytes) -> Role:
        """Return a role. Raises RoleNotFoundError."""
        row = self._backend.get(AUTH_ROLES, name)
        if row is None:
            raise RoleNotFoundError
        return self._parsed(Role, row)

    def permissions(self, role_name: bytes) -> list[Permission]:
        """Return a role's permissions as RoleGet reports them. Raises RoleNotFoundError."""
        role = self.role(role_name)
        if role_name == ROOT and self._has_newer_rules:
            return [Permission(permType=Permission.READWRITE, range_end=OPEN_END)]
        return list(role.keyPermission)

    def permissions_of(self, user_name: bytes) -> UserPermissions | None:
        """Return a user's permissions, or None if the user does not exist."""
        if user_name not in self._rights:
            if len(self._rights) >= RIGHTS_MAX:
                self._rights.clear()
            self._rights[user_name] = self._read_rights(user_name)
        return self._rights[user_name]

    def version_changed(self) -> None:
        """Drop the cached permissions, which depend on the cluster version."""
        self._rights.clear()

    def is_logged_out(self, user_name: bytes, revision: int) -> bool:
        """Return whether a password change or deletion has invalidated JWTs of `revision`.

        Before `_complete_since` that is unknown, so a user with a password must log in again. One
        without cannot: its tokens come from another issuer, which needs a stale one to read the
        current revision.
        """
        if revision >= self.revision:
            return False
        if revision < self._complete_since:
            row = self._backend.get(AUTH_USERS, user_name) if user_name else None
            if row is None or not self._parsed(User, row).options.no_password:
                return True
        return self.logouts.covers(user_name, revision)

    def has_role(self, user_name: bytes, role_name: bytes) -> bool:
        row = self._backend.get(AUTH_USERS, user_name) if user_name else None
        return row is not None and role_name in self._parsed(User, row).roles

    def _read_rights(self, user_name: bytes) -> UserPermissions | None:
        row = self._backend.get(AUTH_USERS, user_name) if user_name else None
        if row is None:
            return None
        names = self._parsed(User, row).roles
        rows = [self._backend.get(AUTH_ROLES, name) for name in names if name]
        roles = [self._parsed(Role, row) for row in rows if row is not None]
        permissions = [permission for role in roles for permission in role.keyPermission]
        return UserPermissions(
            permissions, is_root=ROOT in names, orders_by_end=self._orders_by_end()
        )

    def read_all(self) -> Generator[None]:
        """Parse every user and role, in steps. The backend reports those that are damaged."""
        yield from self._read_all(AUTH_USERS, User)
        yield from self._read_all(AUTH_ROLES, Role)

    def _read_all[Row: (User, Role)](self, bucket: Bucket, kind: type[Row]) -> Generator[None]:
        with suppress(CorruptionError):
            for rows in self._backend.scan(bucket, chunk_rows=100):
                for _, row in rows:
                    self._parsed(kind, row)
                yield

    def _parsed[Row: (User, Role)](self, kind: type[Row], row: bytes) -> Row:
        """Parse a row, which may have no checksum. Raises CorruptionError."""
        try:
            return kind.FromString(row)
        except ProtobufDecodeError:
            reason = f"a row is not a valid {kind.__name__}"
            error = DamageError(self._backend.path, None, reason, ADVICE)
            self._backend.on_damage(error)
            raise error from None

    # User changes.

    def user_add(self, request: AuthUserAddRequest) -> None:
        if not request.name:
            raise UserEmptyError
        if self._backend.get(AUTH_USERS, request.name) is not None:
            raise UserExistsError
        user = User(name=request.name, options=request.options)
        user.password = _password(request, user, self._bcrypt_cost)
        self._put_user(user)
        self._changed()

    def user_delete(self, request: AuthUserDeleteRequest) -> None:
        if self.enabled and request.name == ROOT:
            raise InvalidAuthMgmtError
        self.user(request.name)  # raises if it is missing
        self._backend.delete(AUTH_USERS, request.name)
        if account := self._accounts.pop(request.name, None):
            account.is_deleted = True
        self._changed()
        self._log_out(request.name)

    def user_change_password(self, request: AuthUserChangePasswordRequest) -> None:
        user = self.user(request.name)
        user.password = _password(request, user, self._bcrypt_cost)
        self._put_user(user)
        self._changed()
        self._log_out(request.name)
        if account := self._accounts.get(request.name):
            account.set_password(user.password)

    def user_grant_role(self, request: AuthUserGrantRoleRequest) -> None:
        user = self.user(request.user)
        if request.role != ROOT:
            self.role(request.role)  # raises if it is missing
        if request.role in user.roles:
            return
        user.roles[:] = sorted([*user.roles, request.role])
        self._put_user(user)
        self._changed()

    def user_revoke_role(self, request: AuthUserRevokeRoleRequest) -> None:
        if self.enabled and request.name == request.role == ROOT:
            raise InvalidAuthMgmtError
        user = self.user(request.name)
        if request.role not in user.roles:
            raise RoleNotGrantedError
        user.roles.remove(request.role)
        self._put_user(user)
        self._changed()

    # Role changes.

    def role_add(self, request: AuthRoleAddRequest) -> None:
        if not request.name:
            raise RoleEmptyError
        if self._backend.get(AUTH_ROLES, request.name) is not None:
            raise RoleExistsError
        self._put_role(Role(name=request.name))
        self._changed()

    def role_delete(self, request: AuthRoleDeleteRequest) -> None:
        if self.enabled and request.role == ROOT:
            raise InvalidAuthMgmtError
        self.role(request.role)  # raises if it is missing
        self._backend.delete(AUTH_ROLES, request.role)
        # Most users lack the role, and searching a row costs a tenth of parsing it.
        name = request.role
        for row in [row for _, row in self._backend.range(AUTH_USERS, b"", None) if name in row]:
            user = self._parsed(User, row)
            if name in user.roles:
                user.roles.remove(name)
                self._put_user(user)
        self._changed()

    def role_grant_permission(self, request: AuthRoleGrantPermissionRequest) -> None:
        if not request.HasField("perm"):
            raise PermissionNotGivenError
        granted = request.perm
        role = self.role(request.name)
        permissions = list(role.keyPermission)
        # Stock checks only the first permission at or after the key. So the second of two ranges
        # with the same start is added again instead of updated.
        first = next((one for one in permissions if one.key >= granted.key), None)
        if first is not None and _is_same_range(first, granted.key, granted.range_end):
            first.permType = granted.permType
        else:
            new = Permission(
                permType=granted.permType, key=granted.key, range_end=granted.range_end
            )
            # The order of equal keys is stored, and decides what the next grant finds.
            permissions = go_sorted([*permissions, new], key=lambda one: one.key)
        self._put_role(Role(name=role.name, keyPermission=permissions))
        self._changed()

    def role_revoke_permission(self, request: AuthRoleRevokePermissionRequest) -> None:
        role = self.role(request.role)
        left = [
            one
            for one in role.keyPermission
            if not _is_same_range(one, request.key, request.range_end)
        ]
        if len(left) == len(role.keyPermission):
            raise PermissionNotGrantedError
        self._put_role(Role(name=role.name, keyPermission=left))
        self._changed()

    # Authentication.

    def enable(self, _request: object) -> None:
        """Enable authentication. Idempotent.

        Raises:
            RootUserNotExistError, RootRoleNotGrantedError: no user could disable it again.
        """
        if self.enabled:
            return
        try:
            root = self.user(ROOT)
        except UserNotFoundError:
            raise RootUserNotExistError from None
        if ROOT not in root.roles:
            raise RootRoleNotGrantedError
        self._backend.put(AUTH, AUTH_ENABLED, _ENABLED)
        self.enabled = True

    def disable(self, _request: object) -> None:
        """Disable authentication. Idempotent."""
        if not self.enabled:
            return
        self._backend.put(AUTH, AUTH_ENABLED, _DISABLED)
        self._changed()
        self.enabled = False
        self._log_out(user_name=None)

    def _log_out(self, user_name: bytes | None) -> None:
        """Invalidate a user's tokens, or with None everyone's."""
        is_full = len(self.logouts) >= RIGHTS_MAX  # then one record for everyone replaces the rest
        self.logouts.add(None if is_full else user_name, self.revision)
        self._logged_out(user_name)

    # Rows.

    def _names(self, bucket: Bucket) -> list[bytes]:
        return [key for rows in self._backend.scan(bucket) for key, _ in rows]

    def _put_user(self, user: User) -> None:
        self._backend.put(AUTH_USERS, user.name, user.SerializeToString())

    def _put_role(self, role: Role) -> None:
        self._backend.put(AUTH_ROLES, role.name, role.SerializeToString())

    def _changed(self) -> None:
        self._rights.clear()
        self.revision += 1
        self._backend.put(AUTH, AUTH_REVISION, encode_u64(self.revision))


def _password(
    request: AuthUserAddRequest | AuthUserChangePasswordRequest, user: User, cost: int
) -> bytes:
    """Return the password hash that a request sets; empty for a no-password user."""
    if user.options.no_password:
        return b""
    if request.password and not request.hashedPassword:
        # 3.4 members propose the plaintext, and each member hashes it with its own salt. This
        # blocks the event loop, but such clusters and new users are both rare.
        return rehash_password(request.password, user.password, cost)
    text = request.hashedPassword.translate(None, b"\r\n")
    if _BASE64.fullmatch(text) is None:
        raise StatusError(
            Code.UNKNOWN, "auth: authentication failed, password was given for no password user"
        )
    return a2b_base64(text)


def _is_same_range(permission: Permission, key: bytes, range_end: bytes) -> bool:
    return (permission.key, permission.range_end) == (key, range_end)
