"""The model of etcd's users, roles and permissions."""

from base64 import b64decode
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any, NamedTuple

import bcrypt

from kvorum import errors
from tests.simulation.model.model_keys import FROM_KEY, parts, require

ROOT = b"root"
READ, WRITE, READWRITE = range(3)
_NO_END = b"\xff" * 64
"""Above every key of a simulation."""
_is_password = cache(bcrypt.checkpw)


class Permission(NamedTuple):
    key: bytes
    range_end: bytes
    kind: int


@dataclass(frozen=True)
class User:
    roles: frozenset[bytes] = frozenset()
    has_password: bool = True
    hashed: bytes = b""
    plain: bytes = b""
    """A cluster of version 3.4 has the password in its log, instead of the hash."""

    def accepts(self, password: bytes) -> bool:
        if self.hashed:
            return _is_password(password, self.hashed)
        return self.has_password and password == self.plain

    def with_password(self, request: Any) -> User:
        if not self.has_password:
            return self
        return replace(self, hashed=b64decode(request.hashedPassword), plain=request.password)


def _bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    return key, _NO_END if range_end == FROM_KEY else max(range_end, key + b"\0")


@dataclass(frozen=True)
class Auth:
    """Each change, named as in a Raft entry, returns the next state or raises `Rejected`."""

    enabled: bool = False
    revision: int = 1
    users: dict[bytes, User] = field(default_factory=dict)
    roles: dict[bytes, tuple[Permission, ...]] = field(default_factory=dict)
    logged_out: dict[bytes, int] = field(default_factory=dict)
    """The auth revision that ended a user's earlier tokens."""
    all_logged_out: int = 0

    def is_root(self, name: bytes) -> bool:
        return name in self.users and ROOT in self.users[name].roles

    def has_ended(self, name: bytes, token_revision: int) -> bool:
        return token_revision < max(self.logged_out.get(name, 0), self.all_logged_out)

    def permits(self, name: bytes, access: int, key: bytes, range_end: bytes = b"") -> bool:
        """Return whether the permissions of all of a user's roles leave no gap in a range."""
        if name not in self.users or self.is_root(name):
            return name in self.users
        granted = sorted(
            _bounds(one.key, one.range_end)
            for role in self.users[name].roles
            for one in self.roles[role]
            if one.kind in {access, READWRITE}
        )
        reached, end = _bounds(key, range_end)
        for low, high in granted:
            if low <= reached:
                reached = max(reached, high)
        return reached >= end

    def user(self, name: bytes) -> User:
        require(name in self.users, errors.UserNotFoundError)
        return self.users[name]

    def role(self, name: bytes) -> tuple[Permission, ...]:
        require(name in self.roles, errors.RoleNotFoundError)
        return self.roles[name]

    def _next(self, **changes: Any) -> Auth:
        return replace(self, revision=self.revision + 1, **changes)

    def _with_user(self, name: bytes, user: User) -> Auth:
        return self._next(users=self.users | {name: user})

    def _with_role(self, name: bytes, permissions: Iterable[Permission]) -> Auth:
        return self._next(roles=self.roles | {name: tuple(permissions)})

    def _logging_out(self, name: bytes) -> Auth:
        return replace(self, logged_out=self.logged_out | {name: self.revision})

    def _keep_root(self, *names: bytes) -> None:
        require(not self.enabled or {*names} != {ROOT}, errors.InvalidAuthMgmtError)

    def auth_enable(self, _: Any) -> Auth:
        require(ROOT in self.users, errors.RootUserNotExistError)
        require(self.is_root(ROOT), errors.RootRoleNotGrantedError)
        return replace(self, enabled=True)

    def auth_disable(self, _: Any) -> Auth:
        return self._next(enabled=False, all_logged_out=self.revision + 1) if self.enabled else self

    def auth_user_add(self, request: Any) -> Auth:
        require(request.name, errors.UserEmptyError)
        require(request.name not in self.users, errors.UserExistsError)
        user = User(has_password=not request.options.no_password)
        return self._with_user(request.name, user.with_password(request))

    def auth_user_delete(self, request: Any) -> Auth:
        self._keep_root(request.name)
        self.user(request.name)
        users = {name: user for name, user in self.users.items() if name != request.name}
        return self._next(users=users)._logging_out(request.name)

    def auth_user_change_password(self, request: Any) -> Auth:
        user = self.user(request.name).with_password(request)
        return self._with_user(request.name, user)._logging_out(request.name)

    def auth_user_grant_role(self, request: Any) -> Auth:
        user = self.user(request.user)
        require(request.role == ROOT or request.role in self.roles, errors.RoleNotFoundError)
        if request.role in user.roles:
            return self
        return self._with_user(request.user, replace(user, roles=user.roles | {request.role}))

    def auth_user_revoke_role(self, request: Any) -> Auth:
        self._keep_root(request.name, request.role)
        user = self.user(request.name)
        require(request.role in user.roles, errors.RoleNotGrantedError)
        return self._with_user(request.name, replace(user, roles=user.roles - {request.role}))

    def auth_role_add(self, request: Any) -> Auth:
        require(request.name, errors.RoleEmptyError)
        require(request.name not in self.roles, errors.RoleExistsError)
        return self._with_role(request.name, ())

    def auth_role_delete(self, request: Any) -> Auth:
        self._keep_root(request.role)
        self.role(request.role)
        return self._next(
            roles={name: role for name, role in self.roles.items() if name != request.role},
            users={
                name: replace(user, roles=user.roles - {request.role})
                for name, user in self.users.items()
            },
        )

    def auth_role_grant_permission(self, request: Any) -> Auth:
        """etcd replaces a permission only if it is the first that starts at its key."""
        new = Permission(request.perm.key, request.perm.range_end, request.perm.permType)
        granted = list(self.role(request.name))
        same_start = [at for at, one in enumerate(granted) if one.key == new.key]
        if same_start and granted[same_start[0]].range_end == new.range_end:
            granted[same_start[0]] = new
        else:
            granted.append(new)
        return self._with_role(request.name, sorted(granted, key=lambda one: one.key))

    def auth_role_revoke_permission(self, request: Any) -> Auth:
        granted = self.role(request.role)
        left = [one for one in granted if one[:2] != (request.key, request.range_end)]
        require(len(left) < len(granted), errors.PermissionNotGrantedError)
        return self._with_role(request.role, left)


@dataclass(frozen=True)
class Caller:
    """What one user may do while auth is enabled. Each method raises `Rejected` for a denial.

    Attributes:
        name: empty if it is anonymous.
        revision: the auth revision at which it was authenticated.
        keys_of: returns the keys of a lease.
    """

    auth: Auth
    name: bytes
    revision: int
    keys_of: Callable[[int], list[bytes]]

    def be_known(self) -> None:
        require(self.name, errors.UserEmptyError)

    def be_current(self) -> None:
        self.be_known()
        require(self.revision >= self.auth.revision, errors.AuthOldRevisionError)

    def be_root(self) -> None:
        self.be_known()
        self.auth.user(self.name)
        require(self.auth.is_root(self.name), errors.PermissionDeniedError)

    def access(self, access: int, key: bytes, range_end: bytes = b"") -> None:
        self.be_current()
        require(self.auth.permits(self.name, access, key, range_end), errors.PermissionDeniedError)

    def access_lease(self, access: int, lease_id: int) -> None:
        for key in self.keys_of(lease_id) if lease_id and not self.auth.is_root(self.name) else ():
            self.access(access, key)

    def run(self, kind: str, request: Any) -> None:
        """Check a key-value request."""
        if kind == "txn":
            for inner_kind, inner in parts(request, nested=True):
                if inner_kind not in {"txn", ""}:
                    self.run(inner_kind, inner)
            return
        span = request.key, b"" if kind == "put" else request.range_end
        if kind in {"put", "delete_range"}:
            self.access(WRITE, *span)
        if kind == "put":
            self.access_lease(WRITE, request.lease)
        if kind in {"range", "compare"} or request.prev_kv:
            self.access(READ, *span)
