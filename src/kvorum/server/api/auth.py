"""Handlers of the Auth service: users, roles and login."""

import asyncio
from typing import Any

from kvorum.auth import AuthStore
from kvorum.auth.permissions import is_range
from kvorum.errors import Code, InvalidAuthMgmtError, PermissionNotGivenError, StatusError
from kvorum.proto import entries
from kvorum.proto.raft_auth_pb2 import (
    AuthRoleAddRequest,
    AuthRoleGrantPermissionRequest,
    AuthUserAddRequest,
    AuthUserChangePasswordRequest,
    InternalAuthenticateRequest,
)
from kvorum.server.api.authorization import Access
from kvorum.server.api.parts import MemberParts
from kvorum.storage.bbolt.format import KEY_BYTES_MAX


class AuthApi:
    """Implements `AuthServer`."""

    def __init__(self, parts: MemberParts, access: Access) -> None:
        self._state = parts.state
        self._reads = parts.reads
        self._credentials = parts.credentials
        self._propose = access.propose

    async def read_auth(self) -> AuthStore:
        await self._reads.wait_linearizable()
        return self._state.auth

    async def authenticate(self, request: InternalAuthenticateRequest) -> bytes:
        return await self._credentials.authenticate(request)

    def change_auth(self, field: str, request: Any) -> asyncio.Future[bytes]:
        """Propose a user or role change. `field` is its name in InternalRaftRequest."""
        _check(request)
        tag = entries.tag_of(field)
        method = self._state.applier.own_method(tag)
        return self._propose(tag, request.SerializeToString(), method, request)

    async def user_add(self, request: AuthUserAddRequest) -> bytes:
        _check(request)
        if request.options.no_password:
            request.ClearField("password")  # keep it out of the WAL
        else:
            await self._credentials.hash_password(request)
        return await self.change_auth("auth_user_add", request)

    async def user_change_password(self, request: AuthUserChangePasswordRequest) -> bytes:
        if request.password:
            await self._credentials.hash_password(request)
        return await self.change_auth("auth_user_change_password", request)


def _check(request: Any) -> None:
    """Reject what crashes a stock member when applied, or what stock versions disagree on."""
    if isinstance(request, AuthRoleGrantPermissionRequest):
        if not request.HasField("perm"):
            raise PermissionNotGivenError
        if not is_range(request.perm):
            raise InvalidAuthMgmtError
    if isinstance(request, AuthUserAddRequest | AuthRoleAddRequest):
        size = len(request.name)
        if size > KEY_BYTES_MAX:
            text = f"etcdserver: name is too long: {size} bytes, the limit is {KEY_BYTES_MAX}"
            raise StatusError(Code.INVALID_ARGUMENT, text)
