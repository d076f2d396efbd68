"""The token that stands for user and password in every call."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from kvorum.errors import (
    AuthNotEnabledError,
    AuthOldRevisionError,
    ConfigError,
    InvalidAuthTokenError,
    UserEmptyError,
    WireError,
)
from kvorum.proto.rpc_pb2 import AuthenticateRequest, AuthenticateResponse

Metadata = tuple[tuple[str, str], ...]
REQUIRE_LEADER: Metadata = (("hasleader", "true"),)
"""Have a member that knows no leader refuse.

Source: docs/facts/client.md, "Metadata of a call".
"""

_INVALID_TOKEN = "auth: invalid auth token"
_OLD_REVISION = "auth: revision in header is old"
"""Texts of members before 3.6. Source: docs/facts/client.md, "Errors"."""
_NO_TOKEN = "auth: user name is empty"

Authenticate = Callable[[AuthenticateRequest], Awaitable[AuthenticateResponse]]


def is_old_revision(error: WireError) -> bool:
    """Whether a user or role changed while the call was under way. It was not applied."""
    return isinstance(error, AuthOldRevisionError) or error.message == _OLD_REVISION


class TokenSource:
    """Fetches a token when it is first needed, and again when a member refuses it."""

    __slots__ = ("_authenticate", "_lock", "_metadata", "_request")

    def __init__(
        self,
        user: str | None,
        password: str | None,
        authenticate: Authenticate,
        given: str | None = None,
    ) -> None:
        if (user is None) != (password is None):
            raise ConfigError("a user needs a password, and a password a user")
        if user is not None and given is not None:
            raise ConfigError("a token takes the place of user and password: give only one of them")
        self._request = None if user is None else AuthenticateRequest(name=user, password=password)
        self._authenticate = authenticate
        self._metadata: Metadata | None = () if user is None else None
        if given is not None:
            self._metadata = (("token", given),)
        self._lock = asyncio.Lock()

    @property
    def has_user(self) -> bool:
        """Whether a token can be fetched."""
        return self._request is not None

    async def metadata(self) -> Metadata:
        """What to send with a call.

        Raises:
            AuthFailedError: wrong user or password.
        """
        if self._metadata is not None:
            return self._metadata
        async with self._lock:  # calls that need the token meanwhile wait for this one
            if self._metadata is None:
                self._metadata = await self._fetch()
        return self._metadata

    async def _fetch(self) -> Metadata:
        assert self._request is not None
        try:
            response = await self._authenticate(self._request)
        except AuthNotEnabledError:
            return ()  # then nobody looks at tokens
        return (("token", response.token),)

    def renews(self, error: WireError) -> bool:
        """Whether `error` means that a member does not take the token, and a new one can be had."""
        if not self.has_user:
            return False
        if isinstance(error, UserEmptyError) or error.message == _NO_TOKEN:
            return not self._metadata  # authentication was off when we asked for a token
        is_invalid = isinstance(error, InvalidAuthTokenError) or error.message == _INVALID_TOKEN
        return is_invalid or is_old_revision(error)

    def refused(self, metadata: Metadata, error: WireError) -> None:
        """A call that `metadata` was sent with failed: forget the token, if that is why.

        Of many calls that fail together one fetches a new token, and the others use it.
        """
        if self.renews(error) and self._metadata == metadata:
            self._metadata = None
