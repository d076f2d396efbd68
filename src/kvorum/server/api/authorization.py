"""The authorization gate: a caller's only path to Raft proposals and store reads.

Every route (gRPC, the gateway, locks and elections) passes a request through
`guarded` or `admits` before its method runs, so a denied request reads nothing and is never
proposed. `rbac_policy` lists what each RPC requires. A request that waits is checked again
afterwards, and every check resolves the caller's token anew.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol, final

from kvorum.auth import ANONYMOUS, AuthInfo
from kvorum.errors import (
    AuthOldRevisionError,
    InvalidAuthTokenError,
    PermissionDeniedError,
    UserEmptyError,
    UserNotFoundError,
    WireError,
    status_of,
)
from kvorum.proto import entries
from kvorum.proto.rpc_pb2 import TxnRequest, WatchCreateRequest
from kvorum.server.api.parts import MemberParts
from kvorum.server.api.rbac_policy import RANGE, TXN, WATCH, LongCheck, rule_of
from kvorum.server.apply.applier import AuthorizedApply
from kvorum.server.interfaces.clients import AuthGate, Caller, ReadResponse
from kvorum.server.interfaces.proposal import ApplyMethod, Proposal
from kvorum.server.replication.proposals import Propose, canonical
from kvorum.server.scheduling.long_reads import LongRead
from kvorum.server.scheduling.steps import in_steps

Respond = Callable[[Any], bytes | LongRead]
Read = Callable[[bool, Respond, Any], ReadResponse]
"""See `Reads.read`."""

_TRANSIENT: Final = (AuthOldRevisionError, PermissionDeniedError, UserEmptyError, UserNotFoundError)
"""Denials that a committed entry may lift, once this member has applied it."""


class ProposeCanonical(Protocol):
    """See `Proposals.propose_canonical`."""

    def __call__(
        self, tag: bytes, raw: bytes, method: ApplyMethod, request: Any, *, original: bytes = b""
    ) -> Proposal: ...


class Access(AuthGate, Protocol):
    """The gate, and the propose and read functions, of one caller."""

    is_open: bool
    """Nothing is checked: authentication is disabled, or the caller is the member itself."""

    @property
    def propose(self) -> Propose: ...
    @property
    def propose_canonical(self) -> ProposeCanonical: ...
    @property
    def read(self) -> Read: ...

    def watch_refusal(self, request: WatchCreateRequest) -> str | None: ...

    def user_name(self) -> bytes:
        """Return the name of the caller's user. Empty without one, or once the token has ended."""
        ...

    def has_certificate(self) -> bool:
        """Return whether the caller has logged in with a certificate, and not with a token."""
        ...

    def without_token(self) -> Access:
        """Return the access of the caller's user, which outlasts the caller's token."""
        ...

    def check(self, path: str, request: Any) -> None:
        """Raise a WireError unless the users and roles applied so far permit the request."""
        ...

    async def check_keys(self, keys: Sequence[bytes]) -> None:
        """Raise a WireError unless the caller may read all of these keys."""
        ...

    async def check_leases(self, lease_ids: Sequence[int]) -> None:
        """Raise a WireError unless the caller may read all keys of these leases."""
        ...


@final
class OpenAccess:
    """Permits everything, at no cost per request."""

    def __init__(self, parts: MemberParts) -> None:
        self.is_open = True
        self.propose: Propose = parts.proposals.propose
        self.propose_canonical: ProposeCanonical = parts.proposals.propose_canonical
        self.read: Read = parts.reads.read

    def watch_refusal(self, request: WatchCreateRequest) -> str | None:
        return None

    def user_name(self) -> bytes:
        return b""

    def has_certificate(self) -> bool:
        return False

    def without_token(self) -> Access:
        return self

    def guarded(self, path: str, method: Callable[..., Any]) -> Callable[..., Any]:
        return method

    def admits(self, path: str, request: Any) -> bool:
        return True

    async def admit(self, path: str, request: Any) -> None:
        return

    def check(self, path: str, request: Any) -> None:
        return

    async def check_keys(self, keys: Sequence[bytes]) -> None:
        return

    async def check_leases(self, lease_ids: Sequence[int]) -> None:
        return


@final
class CallerAccess:
    """Enforces one caller's RBAC permissions and adds the auth header to its proposals.

    Args:
        caller: resolves the token. Called for each check, because a token can end at any time.
    """

    def __init__(self, parts: MemberParts, caller: Callable[[], Caller]) -> None:
        self.is_open = False
        self.auth = parts.state.auth
        self.authorizer = parts.state.authorizer
        self.options = parts.options
        self.rules = parts.state.store.rules
        self._parts = parts
        self._caller = caller
        self._auth_info = ANONYMOUS
        """The last result of `auth_info`. Comparing is cheaper than building another."""

    # The caller: see `rbac_policy.Subject`.

    def auth_info(self) -> AuthInfo:
        user, revision, is_known, has_certificate = self._caller()
        if not is_known and self.auth.enabled:  # with auth disabled, an ended token is ignored
            raise InvalidAuthTokenError
        if not (user or has_certificate):  # as in stock, a certificate without a CN logs in too
            return ANONYMOUS
        # Only a JWT brings its own auth revision.
        identity = user, self.auth.revision if revision is None else revision
        if identity != self._auth_info:
            self._auth_info = AuthInfo(*identity)
        return self._auth_info

    def user(self) -> AuthInfo:
        auth_info = self.auth_info()
        if auth_info == ANONYMOUS:
            raise UserEmptyError
        return auth_info

    def key_user(self) -> AuthInfo:
        auth_info = self.auth_info()
        if auth_info.revision > self.auth.revision:
            raise AuthOldRevisionError
        return auth_info

    def user_name(self) -> bytes:
        return self._caller().user

    def has_certificate(self) -> bool:
        return self._caller().has_certificate

    def without_token(self) -> Access:
        return CallerAccess(self._parts, partial(Caller, self.user_name()))

    # The gate: see `AuthGate`. `rbac_policy.Rule` explains the flags of a rule.

    def guarded(self, path: str, method: Callable[..., Any]) -> Callable[..., Any]:
        if rule_of(path).is_rechecked:
            method = partial(self._rechecked, path, method)

        async def after_catching_up(request: Any, *raw: bytes) -> Any:
            await self.admit(path, request)
            response = method(request, *raw)
            return await response if inspect.isawaitable(response) else response

        def call(request: Any, *raw: bytes) -> Any:
            if self.admits(path, request):
                return method(request, *raw)
            return asyncio.ensure_future(after_catching_up(request, *raw))

        return call

    async def _rechecked(
        self, path: str, method: Callable[..., Awaitable[bytes]], request: Any, *raw: bytes
    ) -> bytes:
        try:
            response = await method(request, *raw)
        except WireError:
            self.check(path, request)  # "not found" is information too
            raise
        self.check(path, request)
        return response

    def admits(self, path: str, request: Any) -> bool:
        """Return False if `admit` has to decide: after catching up, or in steps."""
        rule = rule_of(path)
        if rule.is_in_band or not self.auth.enabled:
            return True
        try:
            rule.check(self, request)
        except LongCheck:
            return False
        except WireError as error:
            if isinstance(error, _TRANSIENT) and self._may_lag(request):
                return False
            raise rule.denial(error, self.options.version) from None
        return not (rule.is_linearizable or (rule.catches_up and self._may_lag(request)))

    def _may_lag(self, request: Any) -> bool:
        """Return whether to catch up first, because a granted permission may be unapplied here."""
        parts = self._parts
        if getattr(request, "serializable", False) or not parts.node.leader_id():
            return False
        return not parts.reads.is_new_enough()

    async def admit(self, path: str, request: Any) -> None:
        rule = rule_of(path)
        if rule.is_linearizable:
            await self._parts.reads.wait_linearizable()
        else:
            with suppress(WireError):  # without a quorum, the local roles decide
                await self._parts.reads.wait_linearizable()
        try:
            self.check(path, request)
        except LongCheck:
            assert rule.check_in_steps is not None
            await rule.check_in_steps(self, request)

    def check(self, path: str, request: Any) -> None:
        rule = rule_of(path)
        if self.auth.enabled:
            try:
                rule.check(self, request)
            except WireError as error:
                raise rule.denial(error, self.options.version) from None

    async def check_keys(self, keys: Sequence[bytes]) -> None:
        await self._check_each(self.authorizer.check_read, keys)

    async def check_leases(self, lease_ids: Sequence[int]) -> None:
        await self._check_each(self.authorizer.check_lease_read, lease_ids)

    async def _check_each(
        self, check: Callable[[AuthInfo, Any], None], items: Sequence[Any]
    ) -> None:
        async for batch in in_steps(items):
            auth_info = self.auth_info()
            if self.authorizer.is_root(auth_info):
                return
            for item in batch:
                check(auth_info, item)

    # Proposals and reads of admitted requests.

    def propose(
        self, tag: bytes, raw: bytes, method: ApplyMethod, request: Any
    ) -> asyncio.Future[bytes]:
        return self.propose_canonical(tag, canonical(request, raw), method, request).future()

    def propose_canonical(
        self, tag: bytes, raw: bytes, method: ApplyMethod, request: Any, *, original: bytes = b""
    ) -> Proposal:
        auth_info = self.authorizer.identity_for_entry(self.auth_info(), request)
        auth_fields = b"" if auth_info == ANONYMOUS else entries.auth_header(*auth_info)
        authorize = AuthorizedApply(self.authorizer, auth_info, method)
        return self._parts.proposals.propose_canonical(
            tag, raw, authorize, request, auth_fields, original
        )

    def read(self, serializable: bool, respond: Respond, request: Any) -> ReadResponse:
        """Read, and check again after each wait: for the read index, and as a long read."""
        admitted_at = self.auth.revision if self.auth.enabled else 0
        is_waiting = False

        def check_again() -> None:
            if self.auth.revision == admitted_at:
                self.auth_info()  # the roles are the same, but the token may have expired
            else:
                self.check(TXN if isinstance(request, TxnRequest) else RANGE, request)

        def checked(request: Any) -> bytes | LongRead:
            if is_waiting:
                check_again()
            response = respond(request)
            if isinstance(response, LongRead):
                response.check = check_again
            return response

        response = self._parts.reads.read(serializable, checked, request)
        is_waiting = True  # if `checked` has not run yet, it runs after a wait
        return response

    def watch_refusal(self, request: WatchCreateRequest) -> str | None:
        try:
            self.check(WATCH, request)
        except WireError as error:
            return status_text(error)
        return None


def status_text(error: WireError) -> str:
    """Format an error as Go prints a gRPC status."""
    return f"rpc error: code = {status_of(error).go_name} desc = {error.message}"
