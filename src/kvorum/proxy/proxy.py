"""The gRPC proxy: its listeners, services and upstream client."""

import socket
from dataclasses import dataclass

from kvorum.client.calls.tls import TlsOptions
from kvorum.client.client import Client
from kvorum.logs.logger import Level, Logger
from kvorum.proxy.endpoints import ProxyEndpoints
from kvorum.proxy.members import Members
from kvorum.proxy.namespace import Namespace
from kvorum.proxy.services import ProxyServices
from kvorum.rpc.acceptor import Acceptor
from kvorum.rpc.listener import Listener
from kvorum.rpc.metrics.calls import NEVER_S, CallMetrics
from kvorum.rpc.metrics.slow_calls import SlowCalls
from kvorum.rpc.options import RpcConfig
from kvorum.runtime.shutdown import run_to_completion
from kvorum.tls.handshakes import Secured


@dataclass(frozen=True, slots=True, kw_only=True)
class ProxyOptions:
    """The settings of a gRPC proxy."""

    address: str = ""
    """The client URL that MemberList returns; see `proxy.members`."""
    namespace: bytes = b""
    resolver_prefix: bytes = b""
    resolver_ttl_s: int = 0
    pprof: bool = False
    logs_calls: bool = False
    """Log every call at debug level."""
    keeps_order: bool = False
    """See `proxy.kv.in_order`."""
    connections_max: int
    metrics_connections_max: int
    rpc: RpcConfig
    """The settings of client connections."""


class Proxy:
    """A gRPC proxy.

    Args:
        client: The upstream client. The proxy closes it.
        tls: The upstream client's TLS options.
        listener: The socket for clients, serving gRPC and HTTP.
        metrics: An optional socket that serves only HTTP.
        secured: The TLS settings of these sockets. Others are plaintext.
    """

    def __init__(
        self,
        options: ProxyOptions,
        client: Client,
        tls: TlsOptions | None,
        listener: socket.socket,
        metrics: socket.socket | None,
        secured: dict[socket.socket, Secured],
        log: Logger,
    ) -> None:
        self._client = client
        calls = CallMetrics(slow=SlowCalls(log, NEVER_S))
        calls.set_log_all(options.logs_calls and log.level <= Level.DEBUG)
        self._members = Members(
            client,
            options.address,
            options.resolver_prefix and options.namespace + options.resolver_prefix,
            options.resolver_ttl_s,
            log,
        )
        namespace = Namespace(options.namespace) if options.namespace else None
        services = ProxyServices(
            client.transport,
            self._members,
            namespace,
            calls,
            options.rpc,
            log,
            keeps_order=options.keeps_order,
        )
        endpoints = ProxyEndpoints(
            client.transport,
            tls,
            calls,
            services.cache,
            services.watches,
            log,
            pprof=options.pprof,
            servers={listener.server for listener in secured.values()},
        )
        self._listeners = [
            Listener(
                [listener],
                endpoints.handle,
                services.app,
                config=options.rpc,
                acceptor=Acceptor(log, options.connections_max),
                secured=secured,
                log=log,
            )
        ]
        if metrics is not None:
            self._listeners.append(
                Listener(
                    [metrics],
                    endpoints.handle,
                    grpc=None,
                    config=options.rpc,
                    acceptor=Acceptor(log, options.metrics_connections_max, evicts_idle=True),
                    secured=secured,
                    log=log,
                )
            )

    async def start(self) -> None:
        await self._client.__aenter__()
        for listener in self._listeners:
            await listener.start()
        self._members.start()

    async def stop(self) -> None:
        """Stop serving, after a short grace period for calls in flight."""
        await run_to_completion(self._stop())

    async def _stop(self) -> None:
        await self._members.stop()
        for listener in self._listeners:
            await listener.stop()
        await self._client.close()
