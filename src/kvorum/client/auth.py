"""The Auth API: users, roles and permissions (RBAC)."""

from kvorum.client.calls import methods
from kvorum.client.calls.call import DEFAULT, Service, Timeout
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.auth_pb2 import Permission, UserAddOptions


class Auth(Service):
    """Auth operations, available as `Client.auth`.

    Most require the `root` role while authentication is enabled. The client's own credentials are
    set with `Client(user=..., password=...)`.
    """

    __slots__ = ()

    async def enable(self, *, timeout_s: Timeout = DEFAULT) -> rpc.AuthEnableResponse:
        """Enable authentication.

        Raises:
            RootUserNotExistError: There is no `root` user.
            RootRoleNotGrantedError: The `root` user lacks the `root` role.
        """
        return await self._call(methods.AUTH_ENABLE, rpc.AuthEnableRequest(), timeout_s)

    async def disable(self, *, timeout_s: Timeout = DEFAULT) -> rpc.AuthDisableResponse:
        """Disable authentication. Users and roles are kept."""
        return await self._call(methods.AUTH_DISABLE, rpc.AuthDisableRequest(), timeout_s)

    async def status(self, *, timeout_s: Timeout = DEFAULT) -> rpc.AuthStatusResponse:
        """Return whether authentication is enabled. Requires etcd 3.5 or later."""
        return await self._call(methods.AUTH_STATUS, rpc.AuthStatusRequest(), timeout_s)

    async def user_add(
        self, name: str, password: str | None, *, timeout_s: Timeout = DEFAULT
    ) -> rpc.AuthUserAddResponse:
        """Add a user. With `password=None`, the user can authenticate only by certificate.

        Raises:
            UserExistsError: The user already exists.
            UserEmptyError: The name is empty.
        """
        options = UserAddOptions(no_password=password is None)
        request = rpc.AuthUserAddRequest(name=name, password=password or "", options=options)
        return await self._call(methods.USER_ADD, request, timeout_s)

    async def user_delete(
        self, name: str, *, timeout_s: Timeout = DEFAULT
    ) -> rpc.AuthUserDeleteResponse:
        """Delete a user.

        Raises:
            UserNotFoundError: The user does not exist.
        """
        request = rpc.AuthUserDeleteRequest(name=name)
        return await self._call(methods.USER_DELETE, request, timeout_s)

    async def user_get(self, name: str, *, timeout_s: Timeout = DEFAULT) -> rpc.AuthUserGetResponse:
        """Return a user's roles. Any user may look up their own.

        Raises:
            UserNotFoundError: The user does not exist.
        """
        return await self._call(methods.USER_GET, rpc.AuthUserGetRequest(name=name), timeout_s)

    async def user_list(self, *, timeout_s: Timeout = DEFAULT) -> rpc.AuthUserListResponse:
        """Return the names of all users."""
        return await self._call(methods.USER_LIST, rpc.AuthUserListRequest(), timeout_s)

    async def user_change_password(
        self, name: str, password: str, *, timeout_s: Timeout = DEFAULT
    ) -> rpc.AuthUserChangePasswordResponse:
        """Change a user's password.

        Raises:
            UserNotFoundError: The user does not exist.
        """
        request = rpc.AuthUserChangePasswordRequest(name=name, password=password)
        return await self._call(methods.USER_CHANGE_PASSWORD, request, timeout_s)

    async def user_grant_role(
        self, name: str, role: str, *, timeout_s: Timeout = DEFAULT
    ) -> rpc.AuthUserGrantRoleResponse:
        """Grant a role to a user.

        Raises:
            UserNotFoundError: The user does not exist.
            RoleNotFoundError: The role does not exist.
        """
        request = rpc.AuthUserGrantRoleRequest(user=name, role=role)
        return await self._call(methods.USER_GRANT_ROLE, request, timeout_s)

    async def user_revoke_role(
        self, name: str, role: str, *, timeout_s: Timeout = DEFAULT
    ) -> rpc.AuthUserRevokeRoleResponse:
        """Revoke a role from a user.

        Raises:
            UserNotFoundError: The user does not exist.
            RoleNotGrantedError: The user does not have the role.
        """
        request = rpc.AuthUserRevokeRoleRequest(name=name, role=role)
        return await self._call(methods.USER_REVOKE_ROLE, request, timeout_s)

    async def role_add(self, name: str, *, timeout_s: Timeout = DEFAULT) -> rpc.AuthRoleAddResponse:
        """Add a role without permissions.

        Raises:
            RoleExistsError: The role already exists.
            RoleEmptyError: The name is empty.
        """
        return await self._call(methods.ROLE_ADD, rpc.AuthRoleAddRequest(name=name), timeout_s)

    async def role_delete(
        self, name: str, *, timeout_s: Timeout = DEFAULT
    ) -> rpc.AuthRoleDeleteResponse:
        """Delete a role and revoke it from all users.

        Raises:
            RoleNotFoundError: The role does not exist.
        """
        request = rpc.AuthRoleDeleteRequest(role=name)
        return await self._call(methods.ROLE_DELETE, request, timeout_s)

    async def role_get(self, name: str, *, timeout_s: Timeout = DEFAULT) -> rpc.AuthRoleGetResponse:
        """Return a role's permissions. Any user may look up their own roles.

        Raises:
            RoleNotFoundError: The role does not exist.
        """
        return await self._call(methods.ROLE_GET, rpc.AuthRoleGetRequest(role=name), timeout_s)

    async def role_list(self, *, timeout_s: Timeout = DEFAULT) -> rpc.AuthRoleListResponse:
        """Return the names of all roles."""
        return await self._call(methods.ROLE_LIST, rpc.AuthRoleListRequest(), timeout_s)

    async def role_grant_permission(
        self,
        name: str,
        kind: Permission.Type,
        key: bytes,
        range_end: bytes = b"",
        *,
        timeout_s: Timeout = DEFAULT,
    ) -> rpc.AuthRoleGrantPermissionResponse:
        """Grant a role access to a key, or to the keys in `[key, range_end)`.

        Args:
            name: The role.
            kind: `READ`, `WRITE` or `READWRITE`. Replaces any permission on the same range.
            key: The key, or the start of the range.
            range_end: Exclusive end of the range. See `prefix_range` and `from_key_range`.
            timeout_s: Defaults to `ClientOptions.timeout_s`.

        Raises:
            RoleNotFoundError: The role does not exist.
        """
        permission = Permission(permType=kind, key=key, range_end=range_end)
        request = rpc.AuthRoleGrantPermissionRequest(name=name, perm=permission)
        return await self._call(methods.ROLE_GRANT_PERMISSION, request, timeout_s)

    async def role_revoke_permission(
        self, name: str, key: bytes, range_end: bytes = b"", *, timeout_s: Timeout = DEFAULT
    ) -> rpc.AuthRoleRevokePermissionResponse:
        """Revoke a permission from a role. The range must equal the one that was granted.

        Raises:
            RoleNotFoundError: The role does not exist.
            PermissionNotGrantedError: The role has no permission on that range.
        """
        request = rpc.AuthRoleRevokePermissionRequest(role=name, key=key, range_end=range_end)
        return await self._call(methods.ROLE_REVOKE_PERMISSION, request, timeout_s)
