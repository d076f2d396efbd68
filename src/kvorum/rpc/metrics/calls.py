"""gRPC metrics, kept as integer attributes of one object per method.

A unary call costs three additions and two clock reads, about 0.3 µs. Derivable values are not
counted: a started unary call has received one message, and a successful one has sent one.

Source: names and meaning of go-grpc-prometheus, as in stock etcd.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from kvorum.base.histogram import SECONDS, Histogram
from kvorum.errors import Code, StatusError
from kvorum.http2.headers import Headers
from kvorum.proto import election_pb2, lock_pb2, rpc_pb2
from kvorum.proto.versions import DEFAULT_SERVER_VERSION, Version
from kvorum.rpc.metrics.families import HANDLING_SECONDS
from kvorum.server.interfaces.metrics import Labelled, Value, Values
from kvorum.server.scheduling.long_response import LongResponse

CODES: Final = tuple(code.go_name for code in Code)
"""Status code names, by number."""

if TYPE_CHECKING:
    from kvorum.rpc.grpc.calls import StreamMethod

UNARY, SERVER_STREAM, BIDI_STREAM = "unary", "server_stream", "bidi_stream"
HEALTH_METHODS: Final = {
    "/grpc.health.v1.Health/Check": UNARY,
    "/grpc.health.v1.Health/List": UNARY,
    "/grpc.health.v1.Health/Watch": SERVER_STREAM,
}
ALWAYS_EXPORTED: Final = frozenset(
    {"grpc.health.v1.Health"}
    | {service.full_name for service in rpc_pb2.DESCRIPTOR.services_by_name.values()}
)
"""Services that are exported before their first use: all but Lock and Election, as in stock."""
METHODS_SINCE: Final = {"/etcdserverpb.KV/RangeStream": Version(3, 7)}
REQUEST_TYPES: Final = {
    **{f"/etcdserverpb.KV/{name}": name for name in ("Range", "Put", "DeleteRange", "Txn")},
    **{f"/etcdserverpb.Lease/{name}": name for name in ("LeaseGrant", "LeaseRevoke")},
    **{
        f"/etcdserverpb.Auth/{method.name}": f"Auth{method.name.removeprefix('Auth')}"
        for method in rpc_pb2.DESCRIPTOR.services_by_name["Auth"].methods
    },
    "/etcdserverpb.KV/Compact": "Compaction",
    "/etcdserverpb.Maintenance/Alarm": "Alarm",
}
"""The label `type` of `etcd_server_request_duration_seconds`, for the methods that it covers."""
REQUEST_TYPES_SINCE: Final = Version(3, 7)
API_VERSIONS_MAX: Final = 32
"""Limit on distinct client API versions: a client may send any string."""
UNKNOWN_VERSION: Final = "unknown"
WATCHERS_MAX: Final = 4
NEVER_S: Final = float("inf")
ALWAYS_S: Final = -1.0


class MethodMetrics:
    """Counters of one gRPC method."""

    __slots__ = (
        "failed",
        "is_unary",
        "labels",
        "ok",
        "path",
        "received",
        "received_bytes",
        "report_above_s",
        "request_s",
        "seconds",
        "sent",
        "sent_bytes",
        "shown",
        "started",
    )

    def __init__(self, path: str, kind: str, *, extensive: bool, report_above_s: float) -> None:
        _, service, method = path.split("/")
        self.path = path
        self.labels = (method, service, kind)
        self.is_unary = kind == UNARY
        self.shown = False
        """Export the method even if it was never called."""
        self.started = 0
        self.ok = 0
        self.failed: dict[int, int] = {}
        """Calls by status code, other than OK."""
        self.received = 0
        self.sent = 0
        """Message counts, for streaming calls only."""
        self.received_bytes = 0
        self.sent_bytes = 0
        self.seconds = Histogram(HANDLING_SECONDS) if extensive else None
        self.request_s: list[Histogram] = []
        """The latency of failed and of successful calls, if the emulated version exports it."""
        self.report_above_s = report_above_s
        """Calls that take longer must be reported to `CallMetrics.finished`."""

    def ended(self, status: int) -> None:
        if status == 0:  # OK
            self.ok += 1
        else:
            self.count_failed(status)

    def count_failed(self, status: int) -> None:
        self.failed[status] = self.failed.get(status, 0) + 1

    @property
    def messages_received(self) -> int:
        return self.started if self.is_unary else self.received

    @property
    def messages_sent(self) -> int:
        return self.ok if self.is_unary else self.sent


class Client(NamedTuple):
    """The client of a call: its address and credentials."""

    remote: str = ""
    headers: Headers = ()
    common_name: bytes = b""
    """From the client's certificate."""
    user: bytes = b""
    """The user at the start of the call; see `CallMetrics.identified`."""


class EndedCall(NamedTuple):
    """A finished call, as reported to observers."""

    took_s: float
    client: Client
    kind: Any
    """The request class."""
    message: bytes
    response: bytes | LongResponse | None
    """None if the call failed."""
    status: int = Code.OK
    parsed: Any = None
    """The request, if parsing `message` again could block the event loop."""
    error_text: str = ""
    """The message of a failed call, or the cancel reason of a watch."""

    def request(self) -> Any:
        return self.kind.FromString(self.message) if self.parsed is None else self.parsed


Describe = Callable[[], EndedCall]
"""Under overload every call is slow and few are logged, so a call is described only on demand."""


class Audit(Protocol):
    """An audit log."""

    def wants(self, path: str) -> bool:
        """Return whether to report this method's successful calls. Failed ones always are."""
        ...

    def delays(self, kind: Any, raw: bytes) -> bool:
        """Return whether a request must `wait_room` before it starts."""
        ...

    def wait_room(self) -> Awaitable[None]: ...

    def report(self, path: str, call: EndedCall) -> None: ...

    def streaming(self, method: StreamMethod, path: str, client: Client) -> StreamMethod:
        """Wrap a streaming method so that it is audited."""
        ...


class CallMetrics:
    """Metrics and observers of all gRPC methods.

    Args:
        extensive: record the latency of every call (`--metrics=extensive`).
        warning_s: unary calls that take longer are reported to `slow`.
        slow: called with the method's path, the duration and the call.
        audit: receives calls regardless of their duration.
        version: the presented etcd version; newer methods are exported only once used.
    """

    def __init__(
        self,
        *,
        extensive: bool = False,
        warning_s: float = NEVER_S,
        slow: Callable[[str, float, Describe], None] | None = None,
        audit: Audit | None = None,
        version: Version = DEFAULT_SERVER_VERSION,
    ) -> None:
        self._extensive = extensive
        self._version = version
        self._warning_s = self._log_above_s = warning_s if slow is not None else NEVER_S
        self._slow = slow
        self.audit = audit
        self.user_of: Callable[[Client], bytes] = lambda _client: b""
        """Returns a client's user name, while authentication is enabled."""
        self._observers: list[Callable[[EndedCall], None]] = []
        self._methods: dict[str, MethodMetrics] = {}
        self.unary_versions: dict[bytes, int] = {}
        self.stream_versions: dict[bytes, int] = {}
        """Calls by the client's declared API version."""
        for path in known_methods():
            if (
                path.split("/")[1] in ALWAYS_EXPORTED
                and METHODS_SINCE.get(path, version) <= version
            ):
                self.method(path).shown = True

    def identified(self, client: Client) -> Client:
        """Record the user for the audit log now: the call may outlive or invalidate its token."""
        return client if self.audit is None else client._replace(user=self.user_of(client))

    def method(self, path: str) -> MethodMetrics:
        """Return the counters of a method, creating them on first use."""
        metrics = self._methods.get(path)
        if metrics is None:
            kind = known_methods().get(path, UNARY)
            metrics = self._methods[path] = MethodMetrics(
                path, kind, extensive=self._extensive, report_above_s=self._report_threshold_s(path)
            )
            if path in REQUEST_TYPES and self._version >= REQUEST_TYPES_SINCE:
                metrics.request_s = [Histogram(SECONDS), Histogram(SECONDS)]
        return metrics

    def set_log_all(self, enabled: bool) -> None:
        """Choose whether `slow` gets every unary call, or only the slow ones."""
        self._log_above_s = ALWAYS_S if enabled and self._slow is not None else self._warning_s
        self._update_thresholds()

    @contextmanager
    def watched(self, observer: Callable[[EndedCall], None]) -> Iterator[None]:
        """Pass every finished unary call to `observer` while the context is active.

        Raises:
            StatusError: there are too many observers already.
        """
        if len(self._observers) >= WATCHERS_MAX:
            raise StatusError(
                Code.RESOURCE_EXHAUSTED, "kvorum: too many concurrent Busiest requests; retry later"
            )
        self._observers.append(observer)
        self._update_thresholds()
        try:
            yield
        finally:
            self._observers.remove(observer)
            self._update_thresholds()

    def _update_thresholds(self) -> None:
        for path, metrics in self._methods.items():
            metrics.report_above_s = self._report_threshold_s(path)

    def _report_threshold_s(self, path: str) -> float:
        is_audited = self.audit is not None and self.audit.wants(path)
        wants_all = self._extensive or is_audited or self._observers
        return ALWAYS_S if wants_all else self._log_above_s

    def finished(self, metrics: MethodMetrics, took_s: float, call: Describe | None) -> None:
        """Report a call that took longer than `report_above_s`. `call` is None for a stream."""
        if metrics.seconds is not None:
            metrics.seconds.observe(took_s)
        if call is None:
            return
        if took_s > self._log_above_s and self._slow is not None:
            self._slow(metrics.path, took_s, call)
        if self.has_observers:
            self.report(metrics.path, call())

    @property
    def has_observers(self) -> bool:
        """Whether there is an audit log or an observer."""
        return self.audit is not None or bool(self._observers)

    def report(self, path: str, call: EndedCall) -> None:
        """Pass a finished unary call to the audit log and all observers."""
        if self.audit is not None:
            self.audit.report(path, call)
        for observer in self._observers:
            observer(call)

    @staticmethod
    def count_version(counts: dict[bytes, int], version: bytes) -> None:
        """Count a call by its client's declared API version."""
        if version in counts or len(counts) < API_VERSIONS_MAX:
            counts[version] = counts.get(version, 0) + 1

    # Export.

    def values(self) -> Values:
        methods = [method for method in self._methods.values() if method.shown or method.started]
        values: dict[str, Value | Labelled] = {
            "grpc_server_started_total": {method.labels: method.started for method in methods},
            "grpc_server_msg_received_total": {
                method.labels: method.messages_received for method in methods
            },
            "grpc_server_msg_sent_total": {
                method.labels: method.messages_sent for method in methods
            },
            "grpc_server_handled_total": _handled(methods),
            "grpc_server_handling_seconds": {
                method.labels: method.seconds for method in methods if method.seconds is not None
            },
            "etcd_server_request_duration_seconds": {
                (success, REQUEST_TYPES[method.path]): seconds
                for method in methods
                for success, seconds in zip(("false", "true"), method.request_s, strict=False)
                if any(seconds.counts)
            },
            "etcd_network_client_grpc_received_bytes_total": sum(
                method.received_bytes for method in methods
            ),
            "etcd_network_client_grpc_sent_bytes_total": sum(
                method.sent_bytes for method in methods
            ),
            "etcd_server_client_requests_total": self._by_version(methods),
        }
        return values

    def _by_version(self, methods: Iterable[MethodMetrics]) -> Labelled:
        started = {True: 0, False: 0}
        for method in methods:
            started[method.is_unary] += method.started
        rows: dict[tuple[str, ...], int] = {}
        for is_unary, kind, versions in (
            (True, "unary", self.unary_versions),
            (False, "stream", self.stream_versions),
        ):
            for version, count in versions.items():
                text = version.decode(errors="replace")
                rows[text, kind] = rows.get((text, kind), 0) + count
            unknown = started[is_unary] - sum(versions.values())
            if unknown > 0:
                rows[UNKNOWN_VERSION, kind] = rows.get((UNKNOWN_VERSION, kind), 0) + unknown
        return rows


def _handled(methods: Iterable[MethodMetrics]) -> Labelled:
    rows: dict[tuple[str, ...], int] = {}
    for method in methods:
        for status, code in enumerate(CODES):
            rows[code, *method.labels] = method.failed.get(status, 0)
        rows[CODES[0], *method.labels] = method.ok
    return rows


@cache
def known_methods() -> Mapping[str, str]:
    """Return the gRPC type of every etcd method, by path."""
    methods = dict(HEALTH_METHODS)
    for file in (rpc_pb2.DESCRIPTOR, lock_pb2.DESCRIPTOR, election_pb2.DESCRIPTOR):
        for service in file.services_by_name.values():
            for method in service.methods:
                streams = BIDI_STREAM if method.client_streaming else SERVER_STREAM
                kind = streams if method.server_streaming else UNARY
                methods[f"/{service.full_name}/{method.name}"] = kind
    return methods
