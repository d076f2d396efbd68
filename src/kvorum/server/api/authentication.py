"""Authentication: identifies the caller of a request by its token or client certificate."""

from collections.abc import Callable
from functools import lru_cache
from typing import Final

from kvorum.auth.simple_token import index_of
from kvorum.errors import NoLeaderError
from kvorum.server.api.authorization import CallerAccess
from kvorum.server.api.member import MemberApi
from kvorum.server.api.parts import MemberParts
from kvorum.server.interfaces.clients import Caller

UNKNOWN: Final = Caller(user=b"", is_known=False)

_known: Final = lru_cache(maxsize=1024)(Caller)
"""Every check needs a `Caller`, and looking one up is cheaper than building it."""


class Authenticator:
    """Implements `CallerResolver`. Tokens are JWTs, or else simple: `<letters>.<Raft index>`."""

    def __init__(self, parts: MemberParts) -> None:
        self._parts = parts
        self._state = parts.state
        self._jwt_tokens = parts.credentials.jwt_tokens
        self._has_tokens = parts.options.has_tokens
        self.users = parts.state.auth

    async def wait_linearizable(self) -> None:
        if self._parts.node.is_withdrawn:
            # A stalled disk took it out of Raft (`disk_monitor`), so it cannot learn of the login.
            # Waiting would keep a lease's client from other members.
            raise NoLeaderError
        await self._parts.reads.wait_linearizable()

    def caller(self, token: bytes | None, common_name: bytes | None) -> Caller:
        if token is None:
            return _known(common_name or b"", has_certificate=common_name is not None)
        if self._jwt_tokens is not None:
            auth_info = self._jwt_tokens.info(token)
            if auth_info is None or self._state.auth.is_logged_out(*auth_info):
                return UNKNOWN
            return _known(*auth_info)
        user = self._state.tokens.user(token) if self._has_tokens else None
        return UNKNOWN if user is None else _known(user)

    def is_to_come(self, token: bytes | None) -> bool:
        """Return whether the token may come from a login that is not applied here yet."""
        index = None if token is None or self._jwt_tokens is not None else index_of(token)
        # Since 3.5 a token carries the index before that of its login.
        return index is not None and index >= self._state.applied.index

    def api(self, caller: Callable[[], Caller], token: bytes | None = None) -> MemberApi:
        jwt = token if self._jwt_tokens is not None else None
        return MemberApi(self._parts, CallerAccess(self._parts, caller), jwt)
