"""RPC execution with endpoint selection, deadlines, auth tokens and retries."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple, NoReturn

from google.protobuf.message import Message

from kvorum.client.background import race
from kvorum.client.calls.balancer import Balancer
from kvorum.client.calls.call_state import CallState, SilenceError
from kvorum.client.calls.channels import Channels
from kvorum.client.calls.classify import Kind, is_transient, kind_of
from kvorum.client.calls.connection import Connection
from kvorum.client.calls.endpoint import Endpoint, EndpointRing
from kvorum.client.calls.limits import SAME_ENDPOINT_FACTOR
from kvorum.client.calls.methods import (
    AUTHENTICATE,
    LEASE_REVOKE,
    RANGE,
    STATUS,
    Method,
    decode,
    needs_leader,
)
from kvorum.client.calls.retry import Backoff, Deadline, Retry
from kvorum.client.calls.stream import Stream
from kvorum.client.calls.tls import TlsOptions
from kvorum.client.calls.token import REQUIRE_LEADER, Metadata, TokenSource
from kvorum.client.errors import (
    DeadlineExceededError,
    TransportError,
)
from kvorum.client.options import ClientOptions
from kvorum.errors import (
    Code,
    NoLeaderError,
    NotSupportedForLearnerError,
    PermissionDeniedError,
    RequestTimeoutError,
    StatusError,
    WireError,
)
from kvorum.proto.rpc_pb2 import (
    AuthenticateRequest,
    AuthenticateResponse,
    RangeRequest,
)


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed unary call or a rejected attempt, as passed to the client's `on_failure`.

    Attributes:
        path: The gRPC method, such as `/etcdserverpb.KV/Put`.
        endpoint: The endpoint that was tried.
        error: The error.
    """

    path: str
    endpoint: str
    error: WireError


class FirstAttempt(NamedTuple):
    """The endpoint that a caller chose, and the error if it made the attempt itself."""

    endpoint: Endpoint
    error: WireError | SilenceError | None = None
    token: Metadata = ()


class Transport:
    """Executes the RPCs of all of a client's services."""

    __slots__ = (
        "__weakref__",
        "_channels",
        "_may_seek_leader",
        "_on_failure",
        "_token",
        "balancer",
        "options",
        "ring",
        "unary_metadata",
    )

    def __init__(
        self,
        ring: EndpointRing,
        options: ClientOptions,
        *,
        tls: TlsOptions | None = None,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
        on_failure: Callable[[Failure], None] | None = None,
    ) -> None:
        self.ring = ring
        self.options = options
        self._channels = Channels(options, tls)
        self.balancer = Balancer(ring, self._channels)
        self._token = TokenSource(user, password, self._authenticate, token)
        self._on_failure = on_failure
        self.unary_metadata = REQUIRE_LEADER if options.require_leader else ()
        """The metadata of every unary call."""
        self._may_seek_leader = not options.require_leader

    @property
    def closed(self) -> bool:
        return self._channels.closed

    @property
    def channels(self) -> Channels:
        return self._channels

    @property
    def cached_token(self) -> Metadata | None:
        """The auth metadata for a call, or None if the call has to start a login."""
        return None if self._token.is_suspect else self._token.cached

    async def close(self) -> None:
        """Close all connections. Calls in flight raise `ClientClosedError`."""
        await self._channels.close()
        await self._token.close()

    def as_caller(self, token: str | None, *, require_leader: bool) -> Transport:
        """Return a transport on the same connections with another caller's token, for proxying."""
        other = copy(self)
        other._token = TokenSource(None, None, self._authenticate, token)  # no user or password
        other._token.is_forwarded = token is not None
        other.unary_metadata = REQUIRE_LEADER if require_leader else ()
        other._may_seek_leader = False  # the caller has its own timeout and retries
        return other

    def seeks_leader(self, method: Method[Any, Any], request: object, ring: EndpointRing) -> bool:
        """Return whether a member without a leader should refuse, so that another is tried."""
        return len(ring.endpoints) > 1 and self._may_seek_leader and needs_leader(method, request)

    def next_endpoint(self, ring: EndpointRing) -> Endpoint:
        """Return the endpoint for a unary request. `ring` is ours, or has a single endpoint."""
        if len(ring.endpoints) == 1:
            return ring.endpoints[0]
        return self.balancer.choose(asyncio.get_running_loop(), ring.next())

    async def unary[RequestT: Message, ResponseT: Message](
        self,
        method: Method[RequestT, ResponseT],
        request: RequestT,
        *,
        timeout_s: float | None,
        endpoint: str | None = None,
        report: bool = True,
        search_s: float | None = None,
        first: FirstAttempt | None = None,
        silent_count: int = 0,
    ) -> ResponseT:
        """Make a unary call, with retries, and return the response.

        Args:
            method: The RPC.
            request: The request message.
            timeout_s: Total timeout, including retries. None means no timeout.
            endpoint: Use only this endpoint.
            report: Whether to pass failures to `on_failure`.
            search_s: Stop starting new attempts after this time (default: `timeout_s`). The last
                attempt may run longer.
            first: Continue from this attempt. A failed one is repeated only if that is safe.
            silent_count: The earlier attempts that got no response in time, and were left running.

        Raises:
            WireError: A class from `kvorum.errors` or `kvorum.client.errors`.
        """
        ring = self.ring if endpoint is None else EndpointRing([endpoint])
        message = request.SerializeToString()
        if len(message) > self.options.send_bytes_max:
            self._reject_size(method, len(message), ring.current)
        deadline = Deadline(timeout_s)
        search = deadline if search_s is None else Deadline(search_s)
        retry: Retry | None = None
        seeks_leader = self.seeks_leader(method, request, ring)
        asks = REQUIRE_LEADER if seeks_leader else self.unary_metadata
        while True:
            target = self.next_endpoint(ring) if first is None else first.endpoint
            try:
                if first is not None and first.error is not None:
                    # The caller's own connection was dialed beside this one, to the same server.
                    beside = self._channels.established(asyncio.get_running_loop(), target)
                    self._review_token(first.token, beside, first.error)
                    raise first.error
                if len(ring.endpoints) > 1:
                    target = await self.balancer.connect(target, deadline)
                patience_s = self.patience_s(method, ring, timeout_s, silent_count)
                return await self._attempt(target, method, message, deadline, patience_s, asks)
            except SilenceError as silence:
                slow = silence.call
                break
            except WireError as error:
                first = None
                self._redial_if_partitioned(target, error)
                is_read = method.is_read or method.is_repeatable
                retry = retry or self.retry(ring, search, is_read=is_read, seeks=seeks_leader)
                raised = await retry.after(target, error)
                if report and (not isinstance(error, TransportError) or raised is not None):
                    self._report_failure(method, target, raised or error)
            if raised is not None:
                raise raised
        # The attempt is silent but still runs. Race it against new ones, with longer patience.
        ring.failed(target)
        again = partial(self.unary, method, request, report=False, silent_count=silent_count + 1)
        others = again(timeout_s=deadline.left_s(), endpoint=endpoint, search_s=search.left_s())
        return await self._race(method, target, slow, others, report=report)

    async def _race[RequestT: Message, ResponseT: Message](
        self,
        method: Method[RequestT, ResponseT],
        target: Endpoint,
        slow: CallState,
        others: Awaitable[ResponseT],
        *,
        report: bool,
    ) -> ResponseT:
        """Return the first response to the silent attempt at `target`, or to the later ones."""
        try:
            return await race(_response(method, slow), others)
        except WireError as error:
            if report:
                self._report_failure(method, target, error)
            raise
        finally:
            slow.cancel()

    def patience_s(
        self,
        method: Method[Any, Any],
        ring: EndpointRing,
        left_s: float | None,
        silent_count: int = 0,
    ) -> float | None:
        """Return the silence after which a request is also sent to the next endpoint, if ever."""
        if not (method.is_read or method.is_repeatable):
            return None
        patience_s = self.options.read_attempt_s
        if (ring_size := len(ring)) == 1:
            if left_s is not None or not (method is RANGE or method.is_repeatable):
                return None
            patience_s *= SAME_ENDPOINT_FACTOR  # nothing else would end a lock's or a cache's wait
        if method is LEASE_REVOKE and left_s is not None and silent_count < ring_size - 1:
            return min(patience_s, left_s / (ring_size - silent_count))  # every member gets a turn
        return patience_s * 2.0**silent_count

    def retry(
        self, ring: EndpointRing, deadline: Deadline, *, is_read: bool, seeks: bool = False
    ) -> Retry:
        """Create the retry state for one request, which `seeks` a leader or not."""
        return Retry(self.options, ring, self._token, deadline, is_read=is_read, seeks_leader=seeks)

    async def _attempt[RequestT: Message, ResponseT: Message](
        self,
        endpoint: Endpoint,
        method: Method[RequestT, ResponseT],
        request: bytes,
        deadline: Deadline,
        patience_s: float | None,
        asks: Metadata,
    ) -> ResponseT:
        """Make one attempt, with the metadata `asks` beside the token.

        Raises:
            SilenceError: Nothing has arrived for `patience_s`.
        """
        metadata: Metadata = ()
        if method is not AUTHENTICATE:
            metadata = await self._metadata_for(endpoint, deadline)
        call = await self._channels.start(
            endpoint, method.path, request, (*metadata, *asks), deadline, patience_s
        )
        try:
            response = await call.read_only()
        except BaseException as error:
            if not isinstance(error, SilenceError):
                call.cancel()
            self._review_token(metadata, call.connection, error)
            raise
        if metadata:
            self._token.on_response(metadata, call.connection, method.path)
        return decode(method, response)

    def _review_token(
        self, token: Metadata, connection: Connection | None, error: BaseException
    ) -> None:
        """Tell the token's source of a failure. A cancellation may be the caller's own timeout."""
        is_silent = isinstance(error, (DeadlineExceededError, SilenceError, asyncio.CancelledError))
        if is_silent and connection is not None:
            self._token.on_silence(token, connection)
        elif isinstance(error, WireError):
            self._token.on_error(token, error)

    async def _metadata_for(self, endpoint: Endpoint, deadline: Deadline) -> Metadata:
        """Return the token. Connect before a login, so that a failed dial is reported as such."""
        if endpoint.member_id:  # a `MemberUrl`: `Channels.start` checks who responds
            await self._identify(endpoint, deadline)
        if self._token.has_user:
            await self._channels.connect(endpoint, deadline)
        if (cached := self.cached_token) is not None:
            return cached
        try:
            async with asyncio.timeout(deadline.left_s()) as limit:  # another call's login too
                return await self._token.metadata(deadline.left_s(), endpoint)
        except TimeoutError:
            if not limit.expired():
                raise
            raise DeadlineExceededError(endpoint.text) from None

    async def _identify(self, endpoint: Endpoint, deadline: Deadline) -> None:
        """Learn who responds on a connection. Ask twice: a proxy may balance each request."""
        connection = await self._channels.connect(endpoint, deadline)
        if not connection.member_ids:
            ask = partial(
                self._attempt,
                replace(endpoint, member_id=0),
                STATUS,
                request=b"",  # an encoded StatusRequest, which has no fields
                deadline=deadline,
                patience_s=None,
                asks=self.unary_metadata,
            )
            connection.member_ids = {(await ask()).header.member_id, (await ask()).header.member_id}

    def _reject_size[RequestT: Message, ResponseT: Message](
        self, method: Method[RequestT, ResponseT], size_bytes: int, endpoint: Endpoint
    ) -> NoReturn:
        # Source: grpc-go, the error text of its send limit.
        error = StatusError(
            Code.RESOURCE_EXHAUSTED,
            "trying to send message larger than max "
            f"({size_bytes} vs. {self.options.send_bytes_max})",
        )
        error.maybe_done = False
        self._report_failure(method, endpoint, error)
        raise error

    def _report_failure[RequestT: Message, ResponseT: Message](
        self, method: Method[RequestT, ResponseT], endpoint: Endpoint, error: WireError
    ) -> None:
        if self._on_failure is not None:
            self._on_failure(Failure(method.path, endpoint.text, error))

    async def authenticate(self) -> None:
        """Fetch the auth token now, if there is a user. Calls otherwise fetch it on demand.

        Raises:
            AuthFailedError: The user or password is wrong.
        """
        await self._token.metadata()

    async def _authenticate(
        self, request: AuthenticateRequest, timeout_s: float | None, at: Endpoint | None
    ) -> AuthenticateResponse:
        """Send a login, first to `at` if it is given, which may be none of our endpoints."""
        if timeout_s is None:
            # A hung member uses up one dial timeout, so allow one for each endpoint.
            dial_s, request_s = self.options.dial_timeout_s, self.options.timeout_s
            timeout_s = dial_s * len(self.ring)
            if request_s is not None:
                timeout_s = min(timeout_s, max(dial_s, request_s))
        login = partial(self.unary, AUTHENTICATE, request)
        if at is None or any(at.text == own.text for own in self.ring.endpoints):
            return await login(timeout_s=timeout_s, first=FirstAttempt(at) if at else None)
        # The client's own endpoints may all be down. But they keep half of the time, because a
        # learner or a member without a quorum answers some calls, and no login.
        deadline = Deadline(timeout_s)
        try:
            return await login(timeout_s=timeout_s / 2, endpoint=at.text, search_s=0, report=False)
        except WireError as error:
            if not (is_transient(error) or isinstance(error, NotSupportedForLearnerError)):
                raise
        return await login(timeout_s=deadline.left_s())

    async def open_stream[RequestT: Message, ResponseT: Message](
        self, method: Method[RequestT, ResponseT], metadata: Metadata = ()
    ) -> Stream[RequestT, ResponseT]:
        """Open a bidirectional stream on the current endpoint.

        Raises:
            WireError: Could not connect (the client fails over) or could not get a token.
        """
        endpoint, no_deadline = self._stream_endpoint(self.ring), Deadline(timeout_s=None)
        try:
            if len(self.ring) > 1:
                endpoint = await self.balancer.connect(endpoint, no_deadline)
            token = await self._metadata_for(endpoint, no_deadline)
            call = await self._channels.start(
                endpoint, method.path, None, (*token, *metadata), no_deadline
            )
        except TransportError:
            self.ring.failed(endpoint)
            raise
        return Stream(endpoint, method, call, token, self._token)

    def _stream_endpoint(self, ring: EndpointRing) -> Endpoint:
        if ring is not self.ring:  # the caller has named one endpoint
            return ring.current
        return self.balancer.choose(asyncio.get_running_loop(), ring.current)

    def use_endpoints(self, texts: Sequence[str]) -> None:
        """Replace the endpoints. Calls and streams in flight are not moved.

        The connections to removed endpoints therefore stay open; idle ones cost almost nothing.
        """
        self.ring.replace(texts)

    async def server_stream[RequestT: Message, ResponseT: Message](
        self,
        method: Method[RequestT, ResponseT],
        request: RequestT,
        *,
        timeout_s: float | None,
        endpoint: str | None = None,
    ) -> tuple[Stream[RequestT, ResponseT], ResponseT | None]:
        """Start a server-streaming read and wait for its first response, retrying until then.

        Args:
            method: The RPC. Must be safe to retry.
            request: The request message.
            timeout_s: Timeout for the whole stream. With None, only reaching a member is limited,
                by `ClientOptions.timeout_s`.
            endpoint: Use only this endpoint.

        Raises:
            WireError: There was no first response. `Stream.next` raises later errors.
        """
        ring = self.ring if endpoint is None else EndpointRing([endpoint])
        deadline = Deadline(timeout_s)
        connect_deadline = deadline if timeout_s is not None else Deadline(self.options.timeout_s)
        retry = self.retry(ring, connect_deadline, is_read=True)
        while True:
            target = self._stream_endpoint(ring)
            try:
                if len(ring) > 1:
                    target = await self.balancer.connect(target, deadline)
                return await self._start_stream_at(target, method, request, deadline)
            except WireError as error:
                raised = await retry.after(target, error)
            if raised is not None:
                raise raised

    async def _start_stream_at[RequestT: Message, ResponseT: Message](
        self,
        endpoint: Endpoint,
        method: Method[RequestT, ResponseT],
        request: RequestT,
        deadline: Deadline,
    ) -> tuple[Stream[RequestT, ResponseT], ResponseT | None]:
        token = await self._metadata_for(endpoint, deadline)
        message = request.SerializeToString()
        call = await self._channels.start(endpoint, method.path, message, token, deadline)
        stream = Stream(endpoint, method, call, token, self._token)
        try:
            return stream, await stream.next()
        except BaseException:
            stream.cancel()
            raise

    def stream_failed(self, endpoint: Endpoint, error: WireError) -> None:
        """Fail over after a stream error, unless a new token will fix it."""
        if not self._token.renews(error):
            self.ring.failed(endpoint)
        self._redial_if_partitioned(endpoint, error)

    def redial(self, endpoint: Endpoint) -> None:
        """Give later calls a new connection. Those in flight stay on the old one."""
        self._channels.redial(endpoint)

    def _redial_if_partitioned(self, endpoint: Endpoint, error: WireError) -> None:
        if isinstance(error, (NoLeaderError, RequestTimeoutError)):  # signs of a cut-off member
            self.redial(endpoint)

    def renews_token(self, error: WireError) -> bool:
        """Return whether `error` is about credentials that the next call will refresh."""
        return self._token.renews(error) or kind_of(error) is Kind.OLD_REVISION

    async def has_new_token(
        self, stream: Stream[Any, Any], error: WireError, key: bytes, range_end: bytes
    ) -> bool:
        """Return whether a watch rejected on `stream` should be retried with a refreshed token.

        Members before 3.5.6 reject a watch with an expired token as "permission denied". A Range
        on the same keys gets the real error, which refreshes the token.

        Raises:
            WireError: A transient error prevented the answer.
        """
        if self._token.renews(error):
            self._token.on_error(stream.token, error)
        elif isinstance(error, PermissionDeniedError) and self._token.has_user:
            request = RangeRequest(key=key, range_end=range_end, limit=1, keys_only=True)
            with _suppress_final():
                await self.unary(RANGE, request, timeout_s=self.options.timeout_s, report=False)
        else:
            return False
        with _suppress_final():
            return await self._token.metadata(at=stream.endpoint) != stream.token
        return False

    def backoff(self) -> Backoff:
        return Backoff(self.options, self.ring)


async def _response[RequestT: Message, ResponseT: Message](
    method: Method[RequestT, ResponseT], call: CallState
) -> ResponseT:
    return decode(method, await call.read_only())


@contextmanager
def _suppress_final() -> Iterator[None]:
    """Swallow the errors that a retry would not mend, and let transient ones through."""
    try:
        yield
    except WireError as error:
        if is_transient(error):
            raise
