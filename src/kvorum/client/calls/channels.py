"""A client's gRPC channels: one per endpoint, created on first use.

`grpc` is imported with the first channel, so that a command that only prints its help starts fast.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from kvorum.client.calls.endpoint import Endpoint, TlsUse
from kvorum.client.calls.methods import Method, RequestT, ResponseT
from kvorum.client.calls.tls import TlsOptions, load_context, load_credentials
from kvorum.client.calls.unverified import TlsTunnel
from kvorum.client.errors import ClientClosedError, ConnectionFailedError, DeadlineExceededError
from kvorum.client.options import KEEPALIVE_TIME_S_MIN, ClientOptions

if TYPE_CHECKING:
    import grpc
    import grpc.aio

DIAL_TIMED_OUT = "connection timed out"


class Channels:
    """The channels of one client, bound to the event loop that first uses them."""

    __slots__ = ("_calls", "_channels", "_closed", "_credentials", "_options", "_tls", "_tunnels")

    def __init__(self, options: ClientOptions, tls: TlsOptions | None) -> None:
        self._options = options
        self._tls = tls
        self._credentials = None if tls is None else load_credentials(tls)
        self._tunnels: dict[Endpoint, TlsTunnel] = {}
        self._channels: dict[Endpoint, grpc.aio.Channel] = {}
        self._calls: dict[tuple[Endpoint, str, Any], Any] = {}
        self._closed = False

    @property
    def closed(self) -> bool:
        return self._closed

    async def close(self) -> None:
        self._closed = True
        channels = list(self._channels.values())
        self._channels.clear()
        self._calls.clear()
        for channel in channels:
            await channel.close()
        for tunnel in self._tunnels.values():
            await tunnel.close()

    def unary(self, endpoint: Endpoint, method: Method[RequestT, ResponseT]) -> Any:
        """Return the callable for a unary RPC on `endpoint`."""
        call = self._calls.get((endpoint, method.path, method.request))
        if call is None:
            call = self._get(endpoint).unary_unary(
                method.path,
                request_serializer=method.request.SerializeToString,
                response_deserializer=method.response.FromString,
            )
            self._calls[endpoint, method.path, method.request] = call
        return call

    def stream(self, endpoint: Endpoint, method: Method[RequestT, ResponseT]) -> Any:
        """Return the callable for a bidirectional streaming RPC on `endpoint`."""
        return self._get(endpoint).stream_stream(
            method.path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.response.FromString,
        )

    def server_stream(self, endpoint: Endpoint, method: Method[RequestT, ResponseT]) -> Any:
        """Return the callable for a server-streaming RPC on `endpoint`."""
        return self._get(endpoint).unary_stream(
            method.path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.response.FromString,
        )

    async def wait_connected(self, endpoint: Endpoint, timeout_s: float | None) -> None:
        """Wait until the channel is connected, or has an error that the next call will report.

        Otherwise a call to an unresponsive host would use up its deadline without trying the other
        endpoints.

        Raises:
            ConnectionFailedError: Neither happened within the dial timeout or `timeout_s`.
        """
        import grpc  # noqa: PLC0415 - see the module's docstring

        channel = self._get(endpoint)
        state = channel.get_state(try_to_connect=True)
        if state is grpc.ChannelConnectivity.READY:
            return
        waiting = {grpc.ChannelConnectivity.IDLE, grpc.ChannelConnectivity.CONNECTING}
        limit_s, reason = self._options.dial_timeout_s, DIAL_TIMED_OUT
        if timeout_s is not None and timeout_s < limit_s:
            limit_s, reason = timeout_s, DeadlineExceededError.text
        try:
            async with asyncio.timeout(limit_s):
                while state in waiting:
                    await channel.wait_for_state_change(state)
                    state = channel.get_state(try_to_connect=True)
        except TimeoutError:
            raise ConnectionFailedError(reason, endpoint.text) from None
        tunnel = self._tunnels.get(endpoint)
        if tunnel is not None and tunnel.problem:
            raise ConnectionFailedError(tunnel.problem, endpoint.text)

    def _get(self, endpoint: Endpoint) -> grpc.aio.Channel:
        if self._closed:
            raise ClientClosedError
        channel = self._channels.get(endpoint)
        if channel is None:
            if endpoint.problem:
                raise ConnectionFailedError(endpoint.problem, endpoint.text)
            channel = self._make(endpoint)
            self._channels[endpoint] = channel
        return channel

    def _make(self, endpoint: Endpoint) -> grpc.aio.Channel:
        import grpc.aio  # noqa: PLC0415

        arguments = channel_arguments(self._options)
        secure = endpoint.tls is TlsUse.ALWAYS or (
            endpoint.tls is TlsUse.IF_CONFIGURED and self._credentials is not None
        )
        if not secure:
            return grpc.aio.insecure_channel(endpoint.target, options=arguments)
        if not self._options.verify_tls:
            tunnel = TlsTunnel(endpoint, load_context(self._tls or TlsOptions(), verify=False))
            self._tunnels[endpoint] = tunnel
            return grpc.aio.insecure_channel(tunnel.target, options=arguments)
        if self._credentials is None:
            self._credentials = load_credentials(TlsOptions())
        return grpc.aio.secure_channel(endpoint.target, self._credentials, options=arguments)


def channel_arguments(options: ClientOptions) -> list[tuple[str, int]]:
    """Return the gRPC channel options. gRPC's retries are off: they cannot switch endpoints."""
    keepalive_s = max(options.keepalive_time_s, KEEPALIVE_TIME_S_MIN)
    ping_timeout_ms = max(1, round(options.keepalive_timeout_s * 1000))
    return [
        ("grpc.max_send_message_length", -1),  # `Transport` enforces etcd's limit
        ("grpc.max_receive_message_length", options.receive_bytes_max),
        ("grpc.keepalive_time_ms", round(keepalive_s * 1000)),
        ("grpc.keepalive_timeout_ms", ping_timeout_ms),
        ("grpc.keepalive_permit_without_calls", int(options.keepalive_without_calls)),
        # gRPC core has a separate ping timeout of one minute, which would override the keepalive
        # timeout when a member hangs.
        ("grpc.http2.ping_timeout_ms", ping_timeout_ms),
        # It also throttles pings on connections without data, such as an idle watch's.
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.enable_retries", 0),
        ("grpc.service_config_disable_resolution", 1),
        ("grpc.enable_http_proxy", 0),  # dial members directly, as etcd's client does
        ("grpc.use_local_subchannel_pool", 1),
        # Reconnect quickly to a restarted member. gRPC's initial backoff is one second.
        ("grpc.initial_reconnect_backoff_ms", 100),
        ("grpc.max_reconnect_backoff_ms", 1000),
    ]
