"""Passwords and tokens: hashing, verification and login.

bcrypt runs on threads, on all CPUs but one, which is left for KV requests. A queued login costs
nothing while it waits, and is dropped if its caller gives up. In a long queue, a login starts just
before its deadline. So a right password is cached even if its caller has gone, and the retry needs
no bcrypt. JWTs are signed in a queue of their own, or that retry would wait as long again.
"""

import asyncio
import os
from base64 import b64encode
from contextlib import suppress
from functools import partial
from typing import Final

from kvorum.auth.jwt_token import JwtTokens
from kvorum.auth.passwords import PasswordCache, dummy_hash, is_password, rehash_password
from kvorum.auth.simple_token import new_token_secret
from kvorum.auth.validation import check_change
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
from kvorum.proto.capabilities import AUTH_VALIDATION, HASHED_PASSWORD
from kvorum.proto.raft_auth_pb2 import (
    AuthUserAddRequest,
    AuthUserChangePasswordRequest,
    InternalAuthenticateRequest,
)
from kvorum.proto.wire import delimited
from kvorum.server.apply.state import State
from kvorum.server.options import ServerOptions
from kvorum.server.replication.read_index import Reads
from kvorum.server.scheduling.fair_semaphore import FairSemaphore

HASHES_MAX: Final = 10_000
"""The bcrypt queue limit: this many clients may reconnect at once."""
HASH_THREADS_MAX: Final = 24
SIGNING_THREADS: Final = 2
"""asyncio has 4 threads more than CPUs, and at most 32. Both limits leave some for file I/O."""

SHOWN_BYTES_MAX: Final = 1024
"""The logged length of a user name. Failed logins could otherwise fill the disk."""

UNKNOWN_USER: Final = b""
"""The queue key shared by all unknown user names."""


class Credentials:
    """One per member: it holds the password cache and the queue for bcrypt."""

    def __init__(
        self,
        options: ServerOptions,
        state: State,
        reads: Reads,
        jwt_tokens: JwtTokens | None,
        log: Logger,
    ) -> None:
        assert (jwt_tokens is None) == (options.jwt_options is None)
        self._log = log
        self._options = options
        self._state = state
        self._reads = reads
        self._known = PasswordCache()
        threads = min(max(1, (os.cpu_count() or 1) - 1), HASH_THREADS_MAX)
        self._hash_slots = FairSemaphore(threads, HASHES_MAX)
        self._signing_slots = FairSemaphore(SIGNING_THREADS, HASHES_MAX)
        self.jwt_tokens = jwt_tokens

    async def authenticate(self, request: InternalAuthenticateRequest) -> bytes:
        """Verify the password and issue a token.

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
            # Otherwise the password may have changed during verification.
            if auth.revision == revision:
                return response

    async def log_in(self, user: bytes, revision: int) -> bytes:
        """Return an encoded AuthenticateResponse with a new token."""
        if not self._options.has_tokens:
            raise AuthFailedError
        if self.jwt_tokens is not None:
            sign = partial(self.jwt_tokens.make, user, revision)
            token = await self._signing_slots.run_on_thread(user, sign)
            token_field = delimited(b"\x12", token)
            return self._state.headers.at(self._state.store.revision) + token_field
        login = InternalAuthenticateRequest(name=user, simple_token=new_token_secret())
        # Proposed by the member, not the caller, whose token may have expired.
        return await self._state.propose(entries.AUTHENTICATE, login)

    async def _check_password(self, name: bytes, password: bytes) -> None:
        """Verify a password. Raises AuthFailedError."""
        try:
            user = self._state.auth.user(name)
        except UserNotFoundError:
            # Take as long as for a wrong password, so that the time reveals no user names.
            cost = self._options.bcrypt_cost
            await self._hash_slots.run_on_thread(
                UNKNOWN_USER, lambda: is_password(password, dummy_hash(cost))
            )
            raise AuthFailedError from None
        if user.options.no_password:
            text = "auth: authentication failed, password was given for no password user"
            raise StatusError(Code.UNKNOWN, text)
        known, hashed, loop = self._known, user.password, asyncio.get_running_loop()

        def matches() -> bool:
            if known.has(password, hashed):
                return True  # another login cached it while this one was queued
            if is_right := is_password(password, hashed):
                loop.call_soon_threadsafe(known.add, password, hashed)
            return is_right

        if known.has(password, hashed):
            return
        if not await self._hash_slots.run_on_thread(name, matches):
            raise AuthFailedError

    async def hash_password(
        self, request: AuthUserAddRequest | AuthUserChangePasswordRequest
    ) -> None:
        """Replace the request's password with its hash, to keep it out of the WAL."""
        if self._state.has(AUTH_VALIDATION):
            check_change(request)
        if self._state.usable_version < HASHED_PASSWORD.since:  # older members hash it at apply
            return
        old_hash = b""
        if isinstance(request, AuthUserChangePasswordRequest):
            await self._reads.wait_linearizable()  # or the same text could look like a new one
            with suppress(UserNotFoundError):  # the apply reports that
                old_hash = self._state.auth.user(request.name).password
        work = partial(rehash_password, request.password, old_hash, self._options.bcrypt_cost)
        hashed = await self._hash_slots.run_on_thread(request.name, work)
        request.hashedPassword = b64encode(hashed)
        request.ClearField("password")
