"""Passwords and tokens: hashing, verifying and logging in.

Passwords are hashed and compared on threads, on all processors but one; that one is for requests
for keys. Who waits for such a place costs nothing meanwhile.
"""

from __future__ import annotations

import asyncio
import os
from base64 import b64encode
from collections.abc import Callable
from typing import Any, Final, TypeVar

from kvorum.auth import PASSWORD_BYTES_MAX, hash_password
from kvorum.auth.jwt_token import SignedTokens, open_signed_tokens
from kvorum.auth.options import SIGNED
from kvorum.auth.passwords import KnownPasswords, hash_of_nobody, is_password
from kvorum.auth.simple_token import new_letters
from kvorum.clock import unix_ms
from kvorum.errors import (
    AuthFailedError,
    AuthNotEnabledError,
    Code,
    RequestError,
    StatusError,
    UserNotFoundError,
)
from kvorum.logs.logger import Logger
from kvorum.proto import entries
from kvorum.proto.capabilities import HASHED_PASSWORD
from kvorum.proto.raft_auth_pb2 import (
    AuthUserAddRequest,
    AuthUserChangePasswordRequest,
    InternalAuthenticateRequest,
)
from kvorum.proto.versions import Version
from kvorum.proto.wire import delimited
from kvorum.server.api.fair_semaphore import Turns
from kvorum.server.apply.state import State
from kvorum.server.options import ServerOptions
from kvorum.server.replication.read_index import Reads

HASHES_MAX: Final = 10_000
"""Passwords that wait to be hashed or compared: so many clients may come back at once."""

SHOWN_BYTES_MAX: Final = 1024
"""Of a name that somebody has tried: else he could fill the disk with what the log says of it."""

NOBODY: Final = b""
"""Stands for all names that are no user's."""


REFUSES_LONG_SINCE: Final = Version(3, 6)
"""Before, what bcrypt does not see of a password is passed over."""

T = TypeVar("T")


class Credentials:
    """One per member: it holds the password cache and the queue for bcrypt."""

    def __init__(self, options: ServerOptions, state: State, reads: Reads, log: Logger) -> None:
        """Raises ConfigError: the keys of signed tokens cannot be used."""
        self._log = log
        self._options = options
        self._state = state
        self._reads = reads
        self._known = KnownPasswords()
        self._turns = Turns(max(1, (os.cpu_count() or 1) - 1), HASHES_MAX)
        self.signed_tokens: SignedTokens | None = None
        if options.auth_token.startswith(SIGNED):
            self.signed_tokens = open_signed_tokens(
                options.auth_token.removeprefix(SIGNED), unix_ms
            )

    async def authenticate(self, request: InternalAuthenticateRequest) -> bytes:
        """Log in.

        Raises:
            AuthNotEnabledError, AuthFailedError
        """
        auth = self._state.auth
        while True:
            await self._reads.wait_linearizable()
            if not auth.enabled:
                raise AuthNotEnabledError
            revision = auth.revision
            try:
                await self._check_password(request.name, request.password)
            except RequestError as error:
                user = request.name[:SHOWN_BYTES_MAX].decode(errors="backslashreplace")
                self._log.warn("invalid authentication was requested", user=user, error=error)
                raise
            response = await self.log_in(request.name, revision)
            # Else the password may have been changed while we looked at it.
            if auth.revision == revision:
                return response

    async def log_in(self, user: bytes, revision: int) -> bytes:
        """Return an encoded AuthenticateResponse with a new token."""
        if self.signed_tokens is not None:
            token = await self._on_thread(user, self.signed_tokens.make, user, revision)
            return self._state.headers.at(self._state.store.revision) + delimited(b"\x12", token)
        login = InternalAuthenticateRequest(name=user, simple_token=new_letters())
        # By the member, not the caller, whose token may have run out.
        return await self._state.propose(entries.AUTHENTICATE, login)

    async def _check_password(self, name: bytes, password: bytes) -> None:
        """Raises AuthFailedError."""
        try:
            user = self._state.auth.user(name)
        except UserNotFoundError:
            cost = self._options.bcrypt_cost
            await self._on_thread(NOBODY, lambda: is_password(password, hash_of_nobody(cost)))
            raise AuthFailedError from None
        if user.options.no_password:
            text = "auth: authentication failed, password was given for no password user"
            raise StatusError(Code.UNKNOWN, text)
        known, hashed = self._known, user.password

        def is_right() -> bool:
            # Somebody else may have logged in with it while this one waited for a place.
            return known.has(password, hashed) or is_password(password, hashed)

        if known.has(password, hashed):
            return
        if not await self._on_thread(name, is_right):
            raise AuthFailedError
        known.add(password, hashed)

    async def hash_password(
        self, request: AuthUserAddRequest | AuthUserChangePasswordRequest
    ) -> None:
        """Let the log have the hash in place of the password."""
        own = self._options.version
        if self._state.usable_version < HASHED_PASSWORD.since:
            return
        if own >= REFUSES_LONG_SINCE and len(request.password) > PASSWORD_BYTES_MAX:
            text = f"bcrypt: password length exceeds {PASSWORD_BYTES_MAX} bytes"
            raise StatusError(Code.UNKNOWN, text)
        cost = self._options.bcrypt_cost
        hashed = await self._on_thread(request.name, hash_password, request.password, cost)
        request.hashedPassword = b64encode(hashed)
        request.ClearField("password")

    async def _on_thread(self, user: bytes, work: Callable[..., T], *arguments: Any) -> T:
        """Do what takes long, when it is the user's turn.

        Raises:
            TooManyRequestsError: too many wait for that.
        """
        async with self._turns.place(user):
            return await asyncio.to_thread(work, *arguments)
