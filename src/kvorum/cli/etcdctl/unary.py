"""Runs the commands that make a few unary calls without asyncio, whose import dominates a run.

Each call's first attempt is made on a blocking connection. The client library gets every setting
that this module does not cover. After a failed attempt it continues as if it had made that itself,
and makes the command's remaining calls.
"""

import _socket as socket  # see `blocking`
import _thread
import os
import re
from collections.abc import Callable, Mapping
from time import monotonic, perf_counter_ns
lazy import ssl
lazy from typing import Any

from kvorum.cli.etcdctl.display import Display, EndpointHealth, display_of
from kvorum.cli.etcdctl.steps import HEX_FORMS, Call, Steps, learn_version
from kvorum.cli.etcdctl.wire import ALARM_GET, RANGE, Rpc
from kvorum.cli.shared.settings import Settings, TlsPaths, asks_for_tls
from kvorum.client.calls.blocking import BlockingConnection, optional_step_timeout_s
from kvorum.client.calls.call_state import SilenceError
from kvorum.client.calls.limits import READ_ATTEMPT_S, RECEIVE_BYTES_MAX, SEND_BYTES_MAX
from kvorum.errors import ConfigError, WireError
from kvorum.golang.text import format_duration
lazy from kvorum.cli.etcdctl.session import run_with
lazy from kvorum.client.calls import tls_context

_ADDRESS = r"(?:(https?)://)?(([0-9A-Za-z.-]+):([0-9]{1,5}))"
_PORT_MAX = 65_535


def run_unary(
    settings: Settings,
    rpc: Rpc,
    fields: Mapping[str, int | bytes],
    show: Callable[[Display, Any], None],
) -> None:
    """Make one call, and pass the printer and the response to `show`.

    Raises:
        CommandError
    """

    def steps(_settings: Settings, display: Display) -> Steps[None]:
        show(display, (yield Call(rpc, fields)))

    run_steps(settings, steps)


def run_steps(settings: Settings, command: Callable[[Settings, Display], Steps[None]]) -> None:
    """Make a command's calls. It is given the settings with the discovered endpoints, if any.

    Raises:
        CommandError
    """
    if _needs_library(settings):
        run_with(
            settings, lambda session: session.follow(command(session.settings, session.display))
        )
        return
    steps = command(settings, display_of(settings))
    with _Connections(settings) as connections:  # a silent one may still respond to the library
        if (pending := connections.follow(steps, settings.command_timeout_s)) is not None:
            run_with(settings, lambda session: session.follow(steps, pending))


def show_if_healthy(settings: Settings, key: bytes) -> bool:
    """Print the endpoints' health if all prove healthy at once, and return whether they did."""
    if _needs_library(settings):
        return False
    display = display_of(settings)
    healths = []

    def steps() -> Steps[None]:
        for endpoint in settings.endpoints:
            start_ns = perf_counter_ns()
            yield Call(RANGE, {"key": key}, endpoint=endpoint)
            took = format_duration(perf_counter_ns() - start_ns)
            if (yield Call(ALARM_GET, endpoint=endpoint)).alarms:
                return
            yield from learn_version(display, "table", endpoint=endpoint)
            healths.append(EndpointHealth(endpoint=endpoint, healthy=True, took=took))

    # No response is printed, and loading the message classes would count as the member's time.
    with _Connections(settings.replace(write_out="simple")) as connections:
        connections.follow(steps(), optional_step_timeout_s(settings.command_timeout_s))
    if len(healths) < len(settings.endpoints):
        return False
    display.endpoint_health(healths)
    return True


class _Connections:
    """A command's blocking connections, one for each endpoint that it calls."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._any_endpoint = settings.endpoints[os.urandom(1)[0] % len(settings.endpoints)]
        self._connections: dict[str, BlockingConnection] = {}
        self._context: ssl.SSLContext | None = None

    def __enter__(self) -> _Connections:
        return self

    def __exit__(self, *_: object) -> None:
        for connection in self._connections.values():
            connection.close()

    def follow(self, steps: Steps[None], timeout_s: float) -> Call | None:
        """Make the calls of `steps`, and return the first that gets no response, if any."""
        try:
            call = next(steps)
            while (response := self._attempt(call, timeout_s)) is not None:
                call = steps.send(response)
        except StopIteration:
            return None
        return call

    def _attempt(self, call: Call, timeout_s: float) -> Any:
        """Return the response, or None. A call that was sent then records its failure."""
        rpc, settings = call.rpc, self._settings
        request = rpc.encode(call.fields)
        if len(request) > SEND_BYTES_MAX:
            return None
        connection = self._connect(self._any_endpoint if call.endpoint is None else call.endpoint)
        if connection is None:
            return None
        # If another endpoint could serve the call, give up early on a silent or leaderless one.
        has_others = call.endpoint is None and len(settings.endpoints) > 1
        patience_s = READ_ATTEMPT_S if has_others and rpc.is_read else None
        needs_leader = not rpc.is_read or (rpc is RANGE and not call.fields.get("serializable"))
        metadata = (("hasleader", "true"),) if has_others and needs_leader else ()
        started_s = monotonic()
        try:
            response = connection.call(rpc.path, request, metadata, timeout_s, patience_s)
            return rpc.decode(response, settings.write_out)
        except (WireError, SilenceError) as error:
            call.failure, call.spent_s = (connection.endpoint, error), monotonic() - started_s
            return None

    def _connect(self, endpoint: str) -> BlockingConnection | None:
        """Return a connection, or None if the client library has to dial."""
        if (connection := self._connections.get(endpoint)) is not None:
            return connection if connection.can_call() else None
        if (connection := self._dial(endpoint)) is not None:
            self._connections[endpoint] = connection
        return connection

    def _dial(self, endpoint: str) -> BlockingConnection | None:
        settings, parts = self._settings, re.fullmatch(_ADDRESS, endpoint)
        if parts is None or int(parts[4]) > _PORT_MAX:  # not a plain host and port
            return None
        scheme, authority, host, port = parts.groups()
        try:
            self._context = self._context or _tls_context(settings)
        except OSError, ConfigError:  # invalid files are an error even for http://
            return None
        if scheme == "https" and self._context is None:
            return None
        context = None if scheme == "http" else self._context
        keepalive_s = settings.keepalive_time_s, settings.keepalive_timeout_s
        end_s = monotonic() + optional_step_timeout_s(
            min(settings.command_timeout_s, settings.dial_timeout_s)
        )
        for family, *_, address in _look_up(host, int(port), end_s):
            connection = BlockingConnection(endpoint, authority, RECEIVE_BYTES_MAX, keepalive_s)
            left_s = end_s - monotonic()
            if left_s > 0 and connection.dial(family, address, context, host.rstrip("."), left_s):
                return connection
        return None


def _tls_context(settings: Settings) -> ssl.SSLContext | None:
    if not asks_for_tls(settings):
        return None
    files = TlsPaths(settings)
    roots, pair = tls_context.read_files(files, verify=not settings.insecure_skip_tls_verify)
    return tls_context.new_context(files, roots, pair, "h2")


def _look_up(host: str, port: int, end_s: float) -> list[Any]:
    """Return the host's addresses, or none by `end_s`. Only a thread can wait for DNS with a limit.

    The library's resolver does the same, but its imports would take longer than the command.
    """
    addresses: list[Any] = []
    is_running = _thread.allocate_lock()

    def look_up() -> None:
        try:
            # A str host would import the IDNA codec.
            addresses.extend(socket.getaddrinfo(host.encode(), port, 0, socket.SOCK_STREAM))
        except OSError:
            return  # the library looks it up again, and reports it
        finally:
            is_running.release()

    is_running.acquire()
    try:
        _thread.start_new_thread(look_up, ())
    except RuntimeError:  # the limit of threads is reached
        look_up()
    is_running.acquire(timeout=max(0.0, end_s - monotonic()))
    return addresses


def _needs_library(settings: Settings) -> bool:
    """Return whether a setting needs a feature that the blocking connections lack."""
    return bool(
        not settings.endpoints
        or (settings.hex and settings.write_out in HEX_FORMS)
        or settings.user
        or settings.auth_jwt_token
        or settings.discovery_srv
        or settings.max_request_bytes
        or settings.max_recv_bytes
        or os.environ.get("HTTPS_PROXY")
        or os.environ.get("https_proxy")
    )
