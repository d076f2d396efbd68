"""What one caller may ask of a member while authentication is enabled.

It is the member's own API with two things exchanged: proposals say who asks, and reads ask `Guard`
first. What neither reads keys nor writes into the log is judged here. Methods that others are made
of (locks, elections) need nothing of their own.

Where stock 3.5.1 and 3.4 let everybody in (compactions, leases, alarms, the members, the lead,
transactions in transactions), nobody gets in here whatever version is presented: later releases of
theirs refuse as well. Other refusals are in the words of the presented version.

Source: answers of stock 3.4.23, 3.5.1 and 3.6.16 (`tests/interop/auth_matrix.py`).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from kvorum.auth import NOBODY, ROOT, AuthInfo, AuthStore
from kvorum.auth.simple import index_of
from kvorum.errors import (
    AuthOldRevisionError,
    Code,
    InvalidAuthTokenError,
    LeaseNotFoundError,
    PermissionDeniedError,
    StatusError,
    UserEmptyError,
    UserNotFoundError,
    WireError,
    status_of,
)
from kvorum.mvcc.checks import Look
from kvorum.mvcc.range_stream import check_range_stream
from kvorum.mvcc.watch.stream import Refusal
from kvorum.proto import entries
from kvorum.proto.rpc_pb2 import (
    AlarmRequest,
    AuthenticateResponse,
    CompactionRequest,
    DowngradeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    RangeRequest,
    TxnRequest,
    WatchCreateRequest,
)
from kvorum.proto.stand_ins import PlainTxn
from kvorum.proto.versions import Version
from kvorum.server.api.member import MemberApi
from kvorum.server.apply.applier import Judged
from kvorum.server.apply.state import State
from kvorum.server.membership.changes import checked_urls
from kvorum.server.ports.clients import (
    Caller,
    LeaseLife,
    ReadResponse,
    Response,
    WatchHandle,
    WatchSink,
)
from kvorum.server.ports.long_reads import LongRead
from kvorum.server.ports.proposal import Proposal
from kvorum.server.replication.proposals import canonical
from kvorum.server.snapshots.sending import SnapshotSource

V3_5: Final = Version(3, 5)
V3_6: Final = Version(3, 6)

UNKNOWN: Final = Caller(b"", is_known=False)

NO_LEASE: Final = -1
"""Nobody is given this id."""

LEASES_AT_ONCE: Final = 1000
"""Whose keys are looked at in one turn of the loop."""


class Callers:
    """Finds out who asks: `CallersPort`."""

    def __init__(self, api: MemberApi, state: State) -> None:
        self._api = api
        self._state = state
        self._signed = api.signed_tokens
        self.users = state.auth
        self.wait_linearizable = api.wait_linearizable

    def caller(self, token: bytes | None, common_name: bytes) -> Caller:
        if token is None:
            return Caller(common_name)
        if self._signed is not None:
            who = self._signed.info(token)
            if who is None or self._state.auth.is_logged_out(*who):
                return UNKNOWN
            return Caller(*who)
        user = self._state.tokens.user(token)
        return UNKNOWN if user is None else Caller(user)

    def is_to_come(self, token: bytes | None) -> bool:
        index = None if token is None or self._signed is not None else index_of(token)
        # From 3.6 on it is the index before that of the login.
        return index is not None and index >= self._state.proposals.applied_index

    def api(self, caller: Callable[[], Caller]) -> CallerApi:
        return CallerApi(self._api, caller)


class CallerApi(MemberApi):
    """What one caller may ask of this member while authentication is enabled."""

    def __init__(self, api: MemberApi, caller: Callable[[], Caller]) -> None:
        self.__dict__.update(api.__dict__)
        self._caller = caller
        self._guard = self._state.guard
        self._read_freely = self._read
        self._propose = self._propose_as_caller
        self._ask_canonical = self._ask_as_caller
        self._read = self._read_as_caller

    # Who asks.

    def _who(self) -> AuthInfo:
        """Raises InvalidAuthTokenError."""
        user, revision, is_known = self._caller()
        if not is_known and self._state.auth.enabled:  # else nobody has a token any more
            raise InvalidAuthTokenError
        if not user:
            return NOBODY
        return AuthInfo(user, self._state.auth.revision if revision is None else revision)

    def _user(self) -> AuthInfo:
        """As `_who`, of somebody who has logged in.

        Raises:
            UserEmptyError: he has not.
        """
        who = self._who()
        if not who.user and self._state.auth.enabled:
            raise UserEmptyError
        return who

    def _admin(self) -> None:
        self._guard.check_admin(self._who())

    def check_maintainer(self) -> None:
        """As `_admin`, with the error that the presented version has for such methods."""
        try:
            self._admin()
        except WireError as error:
            if self._options.version >= V3_6:
                raise
            text = error.message.replace("etcdserver: user name not", "auth: user not")
            raise StatusError(Code.UNKNOWN, text.replace("etcdserver:", "auth:")) from None

    # Keys.

    def _propose_as_caller(
        self, tag: bytes, raw: bytes, method: Callable[[Any], bytes], request: Any
    ) -> asyncio.Future[bytes]:
        self._who()  # a stranger is told that first, whatever is wrong with the request
        return self._ask_as_caller(tag, canonical(request, raw), method, request).future()

    def _ask_as_caller(
        self, tag: bytes, raw: bytes, method: Callable[[Any], bytes], request: Any
    ) -> Proposal:
        who = self._who()
        signed = entries.signature(*who) if who.user else b""
        judged = Judged(self._guard, who, method)
        return self._proposals.ask_canonical(tag, raw, judged, request, signed)

    def _read_as_caller(
        self, serializable: bool, answer: Callable[[Any], bytes | LongRead], request: Any
    ) -> ReadResponse:
        def judged(request: Any) -> bytes | LongRead:
            self._check_read(request)
            return self._again_later(answer(request))

        return self._read_freely(serializable, judged, request)

    def _check_read(self, request: RangeRequest | TxnRequest) -> None:
        who = self._who()
        if who.revision > self._state.auth.revision:
            raise AuthOldRevisionError  # this member's users are older than the token
        if isinstance(request, TxnRequest):
            self._guard.check_whole(who, request)
        else:
            self._guard.check(who, request)

    def _again_later(self, response: bytes | LongRead) -> bytes | LongRead:
        """A read that waits for its turn is judged again when that has come."""
        if isinstance(response, LongRead):
            begin, request = response.begin, response.request

            def judged() -> Any:
                self._check_read(request)
                return begin()

            response.begin = judged
        return response

    async def range_stream(self, request: RangeRequest) -> AsyncIterator[bytes]:
        check_range_stream(request, self._rules)
        if not request.serializable:
            await self.wait_linearizable()
        self._check_read(request)
        async for piece in super().range_stream(request):
            yield piece

    def txn(self, request: TxnRequest, raw: bytes) -> Response | ReadResponse:
        if self._options.version >= V3_6 or not _has_holes(request):
            return super().txn(request, raw)
        return asyncio.ensure_future(self._txn_whole(request, raw))

    def _check_reach(self, request: TxnRequest, looks: Sequence[Look]) -> None:
        try:
            super()._check_reach(request, looks)
        except WireError:
            # Who may not look there is not told either how much there is.
            self._guard.check_whole(self._who(), request)
            raise

    async def _txn_whole(self, request: TxnRequest, raw: bytes) -> bytes | LongRead:
        """Members of older versions would not look at all that is in it."""
        await self.wait_linearizable()
        self._guard.check_whole(self._who(), request)
        response = super().txn(request, raw)
        return response if isinstance(response, bytes | LongRead) else await response

    def compact(self, request: CompactionRequest, raw: bytes) -> Response:
        self._admin()
        return super().compact(request, raw)

    def new_watch_stream(self, sink: WatchSink) -> WatchHandle:
        return self._state.hub.new_stream(sink, self._watch_refusal)

    def _watch_refusal(self, request: WatchCreateRequest) -> Refusal | None:
        try:
            self._guard.check_read(self._who(), request.key or b"\0", request.range_end)
        except WireError as error:
            if V3_5 <= self._options.version < V3_6:  # it has one answer to all
                return Refusal(_status_text(PermissionDeniedError()), request.watch_id)
            return Refusal(_status_text(error))
        return None

    # Leases.

    def lease_grant(self, request: LeaseGrantRequest) -> Response:
        self._user()
        return super().lease_grant(request)

    def lease_revoke(self, request: LeaseRevokeRequest, raw: bytes) -> Response:
        self._user()
        return super().lease_revoke(request, raw)

    def lease_renew(self, lease_id: int) -> int | Awaitable[int]:
        self._guard.check_lease_write(self._user(), lease_id)
        return super().lease_renew(lease_id)

    async def lease_time_to_live(self, lease_id: int, *, with_keys: bool) -> LeaseLife:
        self._user()
        life = await super().lease_time_to_live(lease_id, with_keys=with_keys)
        for key in life.keys:
            self._guard.check_read(self._user(), key)
        return life

    async def lease_ids(self) -> list[int]:
        who = self._user()
        found = await super().lease_ids()
        rights = self._state.auth.rights(who.user)
        if rights is None or not rights.is_root:
            for position, lease_id in enumerate(found):
                self._guard.check_lease_read(who, lease_id)
                if position % LEASES_AT_ONCE == 0:
                    await asyncio.sleep(0)
        return found

    # Members.

    def members(self) -> list[dict[str, Any]]:
        self._user()
        return super().members()

    async def member_add(self, peer_urls: Sequence[str], *, is_learner: bool) -> dict[str, Any]:
        checked_urls(peer_urls)
        self._admin()
        return await super().member_add(peer_urls, is_learner=is_learner)

    async def member_remove(self, member_id: int) -> None:
        self._admin()
        await super().member_remove(member_id)

    async def member_update(self, member_id: int, peer_urls: Sequence[str]) -> None:
        self._admin()
        await super().member_update(member_id, peer_urls)

    async def member_promote(self, member_id: int, token: str = "") -> None:
        self._admin()
        if not self._node.leads():
            token = await self._root_token()
        await super().member_promote(member_id, token)

    async def _root_token(self) -> str:
        """A token for the leader: the caller may be known by a certificate that it does not see."""
        response = await self._log_in(ROOT, self._state.auth.revision)
        with suppress(LeaseNotFoundError):
            # It tells of leases when it has applied all, and then it knows the token.
            await self._membership.leader_calls.lease_time_to_live(NO_LEASE, with_keys=False)
        return AuthenticateResponse.FromString(response).token

    async def move_leader(self, target_id: int) -> None:
        self._admin()
        await super().move_leader(target_id)

    async def downgrade(self, request: DowngradeRequest) -> str:
        self._admin()
        return await super().downgrade(request)

    # Maintenance.

    def alarm(self, request: AlarmRequest, raw: bytes) -> Response:
        if request.action == AlarmRequest.GET:
            self._user()
        else:
            self._admin()
        return super().alarm(request, raw)

    def status(self) -> dict[str, Any]:
        self._user()
        return super().status()

    async def snapshot(self) -> SnapshotSource:
        self.check_maintainer()
        return await super().snapshot()

    async def defragment(self) -> None:
        self.check_maintainer()
        await super().defragment()

    async def hash_database(self) -> int:
        self.check_maintainer()
        return await super().hash_database()

    async def hash_kv(self, revision: int) -> tuple[int, int, int]:
        self.check_maintainer()
        return await super().hash_kv(revision)

    # Users and roles. Changes are judged when they are applied.

    async def read_auth(self, user: bytes | None = None, role: bytes | None = None) -> AuthStore:
        who = self._who()
        auth = await super().read_auth()
        try:
            self._guard.check_admin(who)
        except (UserEmptyError, UserNotFoundError, PermissionDeniedError):
            if user != who.user and (role is None or not auth.has_role(who.user, role)):
                raise
        return auth

    async def _hash_password(self, request: Any) -> None:
        await self.wait_linearizable()
        self._admin()  # a hash costs much
        await super()._hash_password(request)


def _status_text(error: WireError) -> str:
    """As Go prints a status."""
    return f"rpc error: code = {status_of(error).go_name} desc = {error.message}"


def _has_holes(request: TxnRequest) -> bool:
    """Whether it has what stock 3.5.1 does not look at."""
    if isinstance(request, PlainTxn):
        request = request.message()
    return any(
        operation.HasField("request_txn")
        or operation.request_put.prev_kv
        or operation.request_put.lease
        for operation in (*request.success, *request.failure)
    )
