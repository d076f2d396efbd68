"""Fetching, caching and refreshing the auth token."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from kvorum.client.background import PerLoop
from kvorum.client.calls.classify import Kind, kind_of
from kvorum.client.calls.endpoint import Endpoint
from kvorum.errors import AuthNotEnabledError, ConfigError, WireError
from kvorum.proto.rpc_pb2 import AuthenticateRequest, AuthenticateResponse

Metadata = tuple[tuple[str, str], ...]
REQUIRE_LEADER: Metadata = (("hasleader", "true"),)
"""Makes a member without a leader reject the request.

Source: docs/facts/client.md, "gRPC metadata".
"""

Authenticate = Callable[
    [AuthenticateRequest, float | None, Endpoint | None], Awaitable[AuthenticateResponse]
]


class TokenSource:
    """Fetches the auth token on first use, and again when a member rejects it."""

    __slots__ = ("_authenticate", "_locks", "_request", "cached", "is_forwarded")

    def __init__(
        self,
        user: str | None,
        password: str | None,
        authenticate: Authenticate,
        token: str | None = None,
    ) -> None:
        if (user is None) != (password is None):
            raise ConfigError("user and password must be given together")
        if user is not None and token is not None:
            raise ConfigError("token cannot be combined with user and password")
        self._request = None if user is None else AuthenticateRequest(name=user, password=password)
        self._authenticate = authenticate
        self.cached: Metadata | None = () if user is None else None
        """None until the next login."""
        if token is not None:
            self.cached = (("token", token),)
        self.is_forwarded = False
        """The token is that of a proxy's client, which must see a rejection to log in again."""
        self._locks = PerLoop(asyncio.Lock)

    @property
    def has_user(self) -> bool:
        """Whether a token can be fetched."""
        return self._request is not None

    async def metadata(
        self, timeout_s: float | None = None, at: Endpoint | None = None
    ) -> Metadata:
        """Return the auth metadata for a call.

        Args:
            timeout_s: Replaces a login's default timeout.
            at: The call's endpoint, which a login tries first. A member accepts its own tokens,
                but may reject all of another's, for example JWTs if its clock is far ahead.

        Raises:
            AuthFailedError: The user or password is wrong.
        """
        if self.cached is not None:
            return self.cached
        async with self._locks.get():  # concurrent calls share one fetch
            if self.cached is None:
                self.cached = await self._fetch(timeout_s, at)
        return self.cached

    async def _fetch(self, timeout_s: float | None, at: Endpoint | None) -> Metadata:
        assert self._request is not None
        try:
            response = await self._authenticate(self._request, timeout_s, at)
        except AuthNotEnabledError:
            return ()  # no token is needed
        return (("token", response.token),)

    def renews(self, error: WireError) -> bool:
        """Return whether `error` rejects the token and a new one can be fetched."""
        if not self.has_user:
            return False
        if (kind := kind_of(error)) is Kind.NO_TOKEN:
            return not self.cached  # auth was disabled at the last fetch
        return kind in (Kind.BAD_TOKEN, Kind.OLD_REVISION)

    def on_error(self, metadata: Metadata, error: WireError) -> None:
        """Drop the cached token if it caused `error`.

        Only the token that the call used is dropped, so concurrent failures cause one refresh.
        """
        if self.renews(error) and self.cached == metadata:
            self.cached = None
