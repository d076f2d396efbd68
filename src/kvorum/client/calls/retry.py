"""Retries, deadlines and backoff. `classify` says which errors are retried."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from math import isnan
from numbers import Real
from time import monotonic

from kvorum.client.calls.classify import Kind, is_transient, kind_of
from kvorum.client.calls.endpoint import Endpoint, EndpointRing
from kvorum.client.calls.token import TokenSource
from kvorum.client.errors import (
    ConnectDeadlineError,
    ConnectionFailedError,
    DeadlineExceededError,
    LeaderDeadlineError,
    TransportError,
)
from kvorum.client.options import ClientOptions
from kvorum.errors import NoLeaderError, UnavailableError, WireError

OLD_REVISION_ATTEMPTS_MAX = 100
"""The deadline usually comes first. Source: etcd client/v3 (defaultUnaryMaxRetries)."""
LEADER_WAIT_S = 7.0
"""How long a request without a deadline looks for a leader: as long as a member would keep it.

Source: etcd server/config/config.go (ReqTimeout, with the default election timeout).
"""
WARN_AFTER_S = 5.0
"""How long an unlimited retry loop fails before its first warning. Elections take less."""
WARN_INTERVAL_S = 60.0

_log = logging.getLogger("kvorum.client")


def checked_timeout(timeout_s: float | None) -> float | None:
    """Return a caller's timeout as a float.

    Raises:
        TypeError, ValueError: It is not a number.
    """
    if timeout_s is None:
        return None
    if not isinstance(timeout_s, (float, int, Real)):
        raise TypeError(f"timeout_s must be a number or None, not {type(timeout_s).__name__}")
    if isnan(timeout_s):
        raise ValueError("timeout_s must be a number or None, not nan")
    return float(timeout_s)


class Deadline:
    """The deadline of a request, shared by all its attempts. A timeout of None never expires."""

    __slots__ = ("_end_s",)

    def __init__(self, timeout_s: float | None) -> None:
        timeout_s = checked_timeout(timeout_s)
        self._end_s = None if timeout_s is None else monotonic() + timeout_s

    def left_s(self) -> float | None:
        """Return the remaining seconds (at least 0), or None if there is no deadline."""
        if self._end_s is None:
            return None
        left_s = self._end_s - monotonic()
        return left_s if left_s > 0 else 0.0  # hot path: `max` is slower

    @property
    def passed(self) -> bool:
        return self._end_s is not None and monotonic() >= self._end_s


def exponential_delays(first_s: float, max_s: float) -> Iterator[float]:
    """Yield `first_s`, then delays that double up to `max_s`, forever."""
    delay_s = first_s
    while True:
        yield delay_s
        delay_s = min(2 * delay_s, max_s)


class Backoff:
    """Exponential backoff that waits only after every endpoint has been tried."""

    __slots__ = ("_delays", "_failures_count", "_options", "_ring", "_warn_s")

    def __init__(self, options: ClientOptions, ring: EndpointRing) -> None:
        self._options, self._ring = options, ring
        self.reset()

    def reset(self) -> None:
        """Reset the delay after a successful attempt."""
        self._failures_count = 0
        self._warn_s: float | None = None
        options = self._options
        self._delays = exponential_delays(options.retry_delay_s, options.retry_delay_s_max)

    def report(self, activity: str, error: WireError) -> None:
        """Log a warning now and then while `activity` keeps failing, since nothing else says so."""
        now_s = monotonic()
        if self._warn_s is None:
            self._warn_s = now_s + WARN_AFTER_S
        elif now_s >= self._warn_s:
            self._warn_s = now_s + WARN_INTERVAL_S
            where = f"{error.endpoint}: " if isinstance(error, TransportError) else ""
            _log.warning("%s keeps failing, and is being retried: %s%s", activity, where, error)

    def next_delay_s(self) -> float:
        """Record a failure and return the delay before the next attempt."""
        self._failures_count += 1
        if self._failures_count % len(self._ring):
            return 0.0  # another endpoint is still untried in this round
        return next(self._delays)

    async def persist[T](
        self,
        activity: str,
        attempt: Callable[[], Awaitable[T]],
        gives_up: Callable[[WireError], bool] = lambda _error: False,
    ) -> T:
        """Repeat `attempt` after each transient error, unless `gives_up` is true of it."""
        while True:
            try:
                return await attempt()
            except WireError as error:
                if not is_transient(error) or gives_up(error):
                    raise
                self.report(activity, error)
            await asyncio.sleep(self.next_delay_s())


class Retry:
    """The retry state of one request.

    `is_read` means that it is safe to apply twice. With `seeks_leader`, the client itself has asked
    members without a leader to refuse, so "no leader" is retried until the deadline.
    """

    __slots__ = (
        "_backoff",
        "_connection_error",
        "_deadline",
        "_is_read",
        "_leader_wait",
        "_lost_count",
        "_old_revision_count",
        "_options",
        "_refused_count",
        "_ring",
        "_seeks_leader",
        "_token",
        "_token_renewed",
    )

    def __init__(
        self,
        options: ClientOptions,
        ring: EndpointRing,
        token: TokenSource,
        deadline: Deadline,
        *,
        is_read: bool,
        seeks_leader: bool = False,
    ) -> None:
        self._options, self._ring, self._deadline = options, ring, deadline
        self._is_read, self._seeks_leader = is_read, seeks_leader
        self._leader_wait: Deadline | None = None
        """Starts when the first member says that it has no leader."""
        self._lost_count = self._refused_count = self._old_revision_count = 0
        self._backoff = Backoff(options, ring)
        self._token, self._token_renewed = token, False
        self._connection_error: ConnectionFailedError | None = None
        """The last connection error that has a specific cause."""

    async def after(self, endpoint: Endpoint, error: WireError) -> WireError | None:
        """Return the error to raise for a failed attempt, or back off and return None to retry."""
        error.__traceback__ = None  # its frames refer to the call, which refers to the error
        if isinstance(error, UnavailableError):
            # Even if the deadline has passed, so that the next request avoids this endpoint.
            self._ring.failed(endpoint)
        if isinstance(error, ConnectionFailedError):
            if error.message != DeadlineExceededError.text:
                self._connection_error = error
            elif self._connection_error is not None:
                # The deadline interrupted this attempt. The previous one has the real cause.
                error = self._connection_error
        if not self._token_renewed and self._token.renews(error):
            self._token_renewed = True
            return None
        if not self._is_retryable(error):
            return error
        delay_s = self._backoff.next_delay_s()
        left_s = self._deadline.left_s()
        if left_s is None:
            self._backoff.report("a request", error)
        if left_s is None or left_s > delay_s:
            await asyncio.sleep(delay_s)
            return None
        await asyncio.sleep(left_s)
        if self._leader_wait is not None and not error.maybe_done:
            return LeaderDeadlineError(endpoint.text)
        if isinstance(error, ConnectionFailedError):
            return ConnectDeadlineError(error)
        return error

    def _is_retryable(self, error: WireError) -> bool:
        if self._seeks_leader and isinstance(error, NoLeaderError):
            self._refused_count = 0  # a learner refuses in each round of the search
            self._leader_wait = self._leader_wait or Deadline(LEADER_WAIT_S)
            return self._deadline.left_s() is not None or not self._leader_wait.passed
        kind = kind_of(error)
        if kind is Kind.OLD_REVISION:  # even without a token: the user may come from a certificate
            if self._token.is_forwarded:  # only the proxy's own client can log in again
                return False
            self._old_revision_count += 1
            return self._old_revision_count < OLD_REVISION_ATTEMPTS_MAX
        if error.maybe_done and not self._is_read:  # the write may have been applied
            return False
        if kind is Kind.LOST:
            self._lost_count += 1
            return self._lost_count < self._options.lost_attempts_max
        if kind is Kind.UNAVAILABLE:
            self._refused_count += 1
            return self._refused_count < self._options.refused_attempts_max
        return kind is Kind.UNSENT
