"""OpenTelemetry tracing (`--enable-distributed-tracing`): one span per gRPC call.

A background thread exports batches of spans over OTLP/gRPC, and drops spans if the collector cannot
keep up. As in etcd, a call is traced if its `traceparent` is sampled, or else at
`--distributed-tracing-sampling-rate` per million. The packages of the `tracing` extra are imported
only here, when a member with tracing starts.

Source: etcd server/embed/config_tracing.go; names and attributes: otelgrpc.
"""

import asyncio
import threading
from collections.abc import Mapping
from typing import Any, Final

lazy from opentelemetry.baggage.propagation import W3CBaggagePropagator
lazy from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
lazy from opentelemetry.propagators.composite import CompositePropagator
lazy from opentelemetry.sdk.resources import Resource
lazy from opentelemetry.sdk.trace import TracerProvider
lazy from opentelemetry.sdk.trace.export import BatchSpanProcessor
lazy from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ParentBased, TraceIdRatioBased
lazy from opentelemetry.trace import SpanKind, StatusCode
lazy from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from kvorum.config.check import SAMPLING_RATE_MAX
from kvorum.errors import Code, ConfigError
lazy from kvorum.config.config import Config
lazy from kvorum.http2.headers import Headers
lazy from kvorum.logs.logger import Logger

EXPORT_TIMEOUT_S: Final = 5
CLOSE_TIMEOUT_S: Final = 3.0
"""How long shutdown waits to flush the remaining spans."""

_FAULTS: Final = frozenset(
    {
        Code.UNKNOWN,
        Code.DEADLINE_EXCEEDED,
        Code.UNIMPLEMENTED,
        Code.INTERNAL,
        Code.UNAVAILABLE,
        Code.DATA_LOSS,
    }
)
"""Status codes that mark a server span as an error."""
_PROPAGATED: Final = (b"traceparent", b"tracestate", b"baggage")


class Tracing:
    """A tracer provider that exports to a collector. `tracer` creates the spans."""

    def __init__(self, provider: Any) -> None:
        self._provider = provider
        self.tracer = OtelTracer(provider.get_tracer("kvorum"))

    async def close(self) -> None:
        """Flush the remaining spans, for at most `CLOSE_TIMEOUT_S`."""
        loop = asyncio.get_running_loop()
        done = asyncio.Event()

        def shut_down() -> None:
            self._provider.shutdown()
            if not loop.is_closed():
                loop.call_soon_threadsafe(done.set)

        # A daemon thread: the loop's executor threads would block process exit.
        threading.Thread(target=shut_down, name="kvorum-tracing", daemon=True).start()
        try:
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await done.wait()
        except TimeoutError:
            return


class OtelTracer:
    """The OpenTelemetry implementation of `kvorum.rpc.grpc.tracing.Tracer`."""

    def __init__(self, tracer: Any) -> None:
        self._tracer = tracer
        self._kind = SpanKind.SERVER
        self._propagator = CompositePropagator(
            [TraceContextTextMapPropagator(), W3CBaggagePropagator()]
        )
        self._common: dict[str, Mapping[str, str]] = {}

    def start(self, path: str, headers: Headers, remote: str) -> OtelSpan:
        context = None
        carrier = {
            key.decode(): value.decode("latin-1") for key, value in headers if key in _PROPAGATED
        }
        if carrier:
            context = self._propagator.extract(carrier)
        attributes = self._common.get(path) or self._attributes(path)
        span = self._tracer.start_span(
            path[1:], context=context, kind=self._kind, attributes=attributes
        )
        if remote and span.is_recording():
            host, _, port = remote.rpartition(":")
            span.set_attribute("net.sock.peer.addr", host.strip("[]"))
            span.set_attribute("net.sock.peer.port", int(port))
        return OtelSpan(span)

    def _attributes(self, path: str) -> Mapping[str, str]:
        _, service, method = path.split("/")
        attributes = {"rpc.system": "grpc", "rpc.service": service, "rpc.method": method}
        self._common[path] = attributes
        return attributes


class OtelSpan:
    """The OpenTelemetry implementation of `kvorum.rpc.grpc.tracing.Span`."""

    __slots__ = ("_span",)

    def __init__(self, span: Any) -> None:
        self._span = span

    def end(self, status: int, message: str = "") -> None:
        span = self._span
        if span.is_recording():
            span.set_attribute("rpc.grpc.status_code", int(status))
            if status in _FAULTS:
                span.set_status(StatusCode.ERROR, message)
        span.end()


def check_tracing_packages(config: Config) -> None:
    """Raise ConfigError if tracing is enabled without the OpenTelemetry packages."""
    if not config.enable_distributed_tracing:
        return
    try:
        _ = OTLPSpanExporter, TracerProvider  # loads them
    except ImportError as error:
        raise ConfigError(
            "--enable-distributed-tracing requires the OpenTelemetry packages: run pip install "
            f"'.[tracing]' in Kvorum's checkout, or for an archive make bundle EXTRAS=tracing"
            f" ({error})"
        ) from error


def open_tracing(config: Config, log: Logger) -> Tracing | None:
    if not config.enable_distributed_tracing:
        return None
    provider = _provider(config)
    log.info(
        "distributed tracing setup enabled",
        address=config.distributed_tracing_address,
        service_name=config.distributed_tracing_service_name,
        service_instance_id=config.distributed_tracing_instance_id,
        sampling_rate=config.distributed_tracing_sampling_rate,
    )
    return Tracing(provider)


def _provider(config: Config) -> Any:
    attributes = {"service.name": config.distributed_tracing_service_name}
    if config.distributed_tracing_instance_id:
        attributes["service.instance.id"] = config.distributed_tracing_instance_id
    rate = config.distributed_tracing_sampling_rate / SAMPLING_RATE_MAX
    provider = TracerProvider(
        sampler=ParentBased(TraceIdRatioBased(rate) if rate else ALWAYS_OFF),
        resource=Resource(attributes),
        shutdown_on_exit=False,
    )
    exporter = OTLPSpanExporter(
        endpoint=config.distributed_tracing_address, insecure=True, timeout=EXPORT_TIMEOUT_S
    )
    provider.add_span_processor(BatchSpanProcessor(exporter))
    return provider
