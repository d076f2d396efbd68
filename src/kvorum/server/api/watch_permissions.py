"""Ends the watches whose users have lost the permission to read their keys, or their password.

Stock checks a watch only when it is created. Here a timer checks all watchers again after users or
roles have changed, so writes cost nothing extra, and neither does a cluster without RBAC.

The user is judged, never the token: clients rely on a watch that outlives its token, and a JWT
turns stale at every change of any user. A watcher is cancelled only if two rounds in a row deny it,
because some tools change a role by revoking its permissions and granting them again.

A stream ends as a whole once its user has a new password, or was deleted and exists again. Its
client may know the new password, so it is told to reopen the stream, and loses no event.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final, final

from kvorum.auth import AuthInfo, AuthStore
from kvorum.auth.account import Account
from kvorum.errors import CorruptionError, PermissionDeniedError, StatusError
from kvorum.logs.logger import Logger
from kvorum.mvcc.watch.stream import Watcher, WatchStream
from kvorum.proto.alarms import damage_status
from kvorum.proto.rpc_pb2 import WatchCreateRequest
from kvorum.runtime.clock import monotonic_s
from kvorum.server.api.authorization import Access, status_text
from kvorum.server.apply.state import State
from kvorum.server.interfaces.clients import WatchSink, reopen_error
from kvorum.server.scheduling.time_budget import STEP_S, Background, call_in_turn

RECHECK_INTERVAL_S: Final = 3.0
"""A watch ends between one and two intervals after its user has lost the permission."""

_DENIED: Final = status_text(PermissionDeniedError())


@final
class WatchGuard:
    """The `WatchAuthorizer` of a client's stream. It remembers the user beyond the token's end."""

    __slots__ = ("_access", "_account", "_auth", "_password_changes", "sink", "user")

    def __init__(self, access: Access, auth: AuthStore, sink: WatchSink) -> None:
        self._access = access
        self._auth = auth
        self.sink = sink
        self.user = b""
        """Empty if all of its watches were created anonymously, before `auth enable`."""
        self._account: Account | None = None
        self._password_changes: int | None = None
        """Those of the account at the login; None for a login by certificate."""

    def __call__(self, request: WatchCreateRequest) -> str | None:
        """Return why the watch is refused, or None if it is permitted."""
        refusal = self._access.watch_refusal(request)
        # Any change of a password ends its tokens, so a valid token is of the present password.
        if self._account is None and (user := self._access.user_name()):
            self.user = user
            with suppress(CorruptionError):  # a damaged user was refused, and the member knows
                self._account = self._auth.account(user)
            if self._account is not None and not self._access.has_certificate():
                self._password_changes = self._account.password_changes
        return refusal

    def find_reopen_error(self) -> StatusError | None:
        """Return the stream's end, if its client must log in again. Raises CorruptionError."""
        account = self._account
        if not self.user:  # its client may have credentials, and uses them for a new stream
            return reopen_error()
        if account is None:
            return None
        if account.is_deleted:  # without a successor, the watchers are denied for good
            is_back = self._auth.permissions_of(self.user) is not None
            return reopen_error("the user was deleted") if is_back else None
        if self._password_changes in {None, account.password_changes}:
            return None
        return reopen_error("the password was changed")


@final
class WatchPermissions:
    """Checks a member's watchers again, in steps.

    Args:
        guarded: runs a step, unless the member is stopping. An error is fatal.
    """

    def __init__(
        self, state: State, guarded: Callable[[Callable[[], object]], None], log: Logger
    ) -> None:
        self._state = state
        self._guarded = guarded
        self._log = log
        self._checked_revision = 0
        """The auth revision at the start of the last round. `auth disable` increments it too."""
        self._denied: set[Watcher] = set()
        """The watchers that the last round has denied for the first time."""
        self._round: Iterator[None] | None = None
        self._cancelled_count = 0

    def start_round(self) -> None:
        """Start a check of all watchers, if one is due. Call it every `RECHECK_INTERVAL_S`."""
        auth = self._state.auth
        is_due = self._denied or (auth.enabled and auth.revision != self._checked_revision)
        if is_due and self._round is None:
            self._checked_revision = auth.revision if auth.enabled else 0
            self._round = self._check_streams()
            self._step()

    def _step(self) -> None:
        assert self._round is not None
        until_s = monotonic_s() + STEP_S
        for _ in self._round:
            if monotonic_s() >= until_s:
                call_in_turn(partial(self._guarded, self._step), Background.WATCHES)
                return
        self._round = None

    def _check_streams(self) -> Iterator[None]:
        """Check all watchers. Yields wherever the work may pause."""
        denied_before, self._denied = self._denied, set()
        self._cancelled_count = 0
        for stream in self._state.hub.streams():
            guard = stream.authorize
            if isinstance(guard, WatchGuard) and stream.watchers and self._state.auth.enabled:
                try:
                    if error := guard.find_reopen_error():
                        guard.sink.fail(error)
                    else:
                        yield from self._check_watchers(stream, guard.user, denied_before)
                except CorruptionError:
                    stream.fail(damage_status())
            yield
        if self._cancelled_count:
            self._log.warn("canceled watches without permission", count=self._cancelled_count)

    def _check_watchers(
        self, stream: WatchStream, user: bytes, denied_before: set[Watcher]
    ) -> Iterator[None]:
        state = self._state
        for watcher in tuple(stream.watchers.values()):
            try:
                state.authorizer.check_read(
                    AuthInfo(user, state.auth.revision), watcher.group.key, watcher.group.end
                )
            except PermissionDeniedError:
                if watcher not in denied_before:
                    self._denied.add(watcher)
                elif watcher.home is not None:  # else it has ended already
                    stream.cancel(watcher.watch_id, _DENIED)
                    self._cancelled_count += 1
            yield
