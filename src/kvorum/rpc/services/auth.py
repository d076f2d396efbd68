"""etcdserverpb.Auth.

Requests are parsed with the Raft log's message classes: names are bytes, as in stock etcd.
A method gets its request parsed and raw. Its response starts with the encoded `server.header()`.
"""

from collections.abc import Iterable
from typing import Any

from kvorum.proto import raft_auth_pb2 as requests
from kvorum.proto.rpc_pb2 import (
    AuthDisableRequest,
    AuthEnableRequest,
    AuthRoleGetResponse,
    AuthRoleListRequest,
    AuthRoleListResponse,
    AuthStatusRequest,
    AuthStatusResponse,
    AuthUserGetResponse,
    AuthUserListRequest,
    AuthUserListResponse,
)
from kvorum.rpc.grpc.routing import UnaryMethods
from kvorum.server.interfaces.clients import AuthServer, Response

_CHANGES = {
    "AuthEnable": (AuthEnableRequest, "auth_enable"),
    "AuthDisable": (AuthDisableRequest, "auth_disable"),
    "UserDelete": (requests.AuthUserDeleteRequest, "auth_user_delete"),
    "UserGrantRole": (requests.AuthUserGrantRoleRequest, "auth_user_grant_role"),
    "UserRevokeRole": (requests.AuthUserRevokeRoleRequest, "auth_user_revoke_role"),
    "RoleAdd": (requests.AuthRoleAddRequest, "auth_role_add"),
    "RoleDelete": (requests.AuthRoleDeleteRequest, "auth_role_delete"),
    "RoleGrantPermission": (
        requests.AuthRoleGrantPermissionRequest,
        "auth_role_grant_permission",
    ),
    "RoleRevokePermission": (
        requests.AuthRoleRevokePermissionRequest,
        "auth_role_revoke_permission",
    ),
}
"""Request class and InternalRaftRequest field, by method."""


def methods(server: AuthServer) -> UnaryMethods:
    async def status(_request: AuthStatusRequest, _raw: bytes) -> bytes:
        auth = await server.read_auth()
        response = AuthStatusResponse(enabled=auth.enabled, authRevision=auth.revision)
        return server.header() + response.SerializeToString()

    async def user_get(request: requests.AuthUserGetRequest, _raw: bytes) -> bytes:
        user = (await server.read_auth()).user(request.name)
        response = AuthUserGetResponse(roles=_texts(user.roles))
        return server.header() + response.SerializeToString()

    async def user_list(_request: AuthUserListRequest, _raw: bytes) -> bytes:
        names = (await server.read_auth()).user_names()
        return server.header() + AuthUserListResponse(users=_texts(names)).SerializeToString()

    async def role_get(request: requests.AuthRoleGetRequest, _raw: bytes) -> bytes:
        permissions = (await server.read_auth()).permissions(request.role)
        return server.header() + AuthRoleGetResponse(perm=permissions).SerializeToString()

    async def role_list(_request: AuthRoleListRequest, _raw: bytes) -> bytes:
        names = (await server.read_auth()).role_names()
        return server.header() + AuthRoleListResponse(roles=_texts(names)).SerializeToString()

    def change(field: str) -> Any:
        def method(request: Any, _raw: bytes) -> Response:
            return server.change_auth(field, request)

        return method

    served = {
        "AuthStatus": (AuthStatusRequest, status),
        "Authenticate": (
            requests.InternalAuthenticateRequest,
            lambda request, _raw: server.authenticate(request),
        ),
        "UserAdd": (requests.AuthUserAddRequest, lambda request, _raw: server.user_add(request)),
        "UserChangePassword": (
            requests.AuthUserChangePasswordRequest,
            lambda request, _raw: server.user_change_password(request),
        ),
        "UserGet": (requests.AuthUserGetRequest, user_get),
        "UserList": (AuthUserListRequest, user_list),
        "RoleGet": (requests.AuthRoleGetRequest, role_get),
        "RoleList": (AuthRoleListRequest, role_list),
        **{name: (kind, change(field)) for name, (kind, field) in _CHANGES.items()},
    }
    return {f"/etcdserverpb.Auth/{name}": method for name, method in served.items()}


def _texts(names: Iterable[bytes]) -> list[str]:
    """Decode names for a response, replacing invalid UTF-8."""
    return [name.decode(errors="replace") for name in names]
