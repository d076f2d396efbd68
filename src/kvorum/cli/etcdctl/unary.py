"""Runs the commonest commands without asyncio and protobuf, whose imports dominate a run.

The first attempt is made on a blocking connection. The client library gets every setting that this
module does not cover, and continues after a failed attempt as if it had made it.
"""

import _socket as socket  # see `blocking`
import _thread
import os
import re
from collections.abc import Callable, Mapping
from time import monotonic, perf_counter_ns
lazy from typing import Any

from kvorum.cli.etcdctl.plain import EndpointHealth, PlainDisplay
from kvorum.cli.etcdctl.wire import ALARM_GET, MEMBER_LIST, RANGE, Rpc
from kvorum.cli.shared.settings import Settings, TlsPaths, asks_for_tls
from kvorum.client.calls.blocking import BlockingConnection, optional_step_timeout_s
from kvorum.client.calls.call_state import SilenceError
from kvorum.client.calls.limits import READ_ATTEMPT_S, RECEIVE_BYTES_MAX, SEND_BYTES_MAX
from kvorum.errors import ConfigError, WireError
from kvorum.golang.text import format_duration
lazy from kvorum.cli.etcdctl.display import Display
lazy from kvorum.cli.etcdctl.session import Session, run_with
lazy from kvorum.client.calls import methods, tls_context
lazy from kvorum.client.calls.endpoint import parse_endpoint
lazy from kvorum.client.calls.transport import FirstAttempt

type Show = Callable[[Display | PlainDisplay, Any], None]

_ADDRESS = r"(?:(https?)://)?(([0-9A-Za-z.-]+):([0-9]{1,5}))"
_PORT_MAX = 65_535


def run_unary(settings: Settings, rpc: Rpc, fields: Mapping[str, int | bytes], show: Show) -> None:
    """Make one call, and pass the printer and the response to `show`.

    Raises:
        CommandError
    """
    request, endpoints = rpc.encode(fields), settings.endpoints
    connection = None
    if endpoints and len(request) <= SEND_BYTES_MAX:
        connection = _dial(settings, endpoints[os.urandom(1)[0] % len(endpoints)])
    if connection is None:
        _run_with_library(settings, rpc, fields, show, None)
        return
    timeout_s, started_s = settings.command_timeout_s, monotonic()
    patience_s = READ_ATTEMPT_S if rpc.is_read and len(endpoints) > 1 else None
    asks = (("hasleader", "true"),) if not rpc.is_read and len(endpoints) > 1 else ()
    try:
        try:
            response = rpc.decode(connection.call(rpc.path, request, asks, timeout_s, patience_s))
        except (WireError, SilenceError) as error:
            failure = connection.endpoint, error
        else:
            show(PlainDisplay(is_hex=settings.hex), response)
            return
        rest = settings.replace(command_timeout_s=max(0.0, timeout_s - (monotonic() - started_s)))
        _run_with_library(rest, rpc, fields, show, failure)
    finally:
        connection.close()


def _run_with_library(
    settings: Settings,
    rpc: Rpc,
    fields: Mapping[str, int | bytes],
    show: Show,
    failure: tuple[str, WireError | SilenceError] | None,
) -> None:
    method = getattr(methods, rpc.name)
    first = failure and FirstAttempt(parse_endpoint(failure[0]), failure[1])

    async def body(session: Session) -> None:
        response = await session.client.transport.unary(
            method, method.request(**fields), timeout_s=session.timeout_s, first=first
        )
        if rpc is MEMBER_LIST:  # no other has a table
            await session.learn_version("table")
        show(session.display, response)

    run_with(settings, body)


def show_if_healthy(settings: Settings, key: bytes) -> bool:
    """Print the endpoints' health if all prove healthy at once, and return whether they did."""
    healths = []
    limit_s = optional_step_timeout_s(settings.command_timeout_s)
    for endpoint in settings.endpoints:
        start_ns = perf_counter_ns()
        if (connection := _dial(settings, endpoint)) is None:
            return False
        try:
            RANGE.decode(connection.call(RANGE.path, RANGE.encode({"key": key}), (), limit_s))
            took = format_duration(perf_counter_ns() - start_ns)
            if not connection.can_call():
                return False
            if ALARM_GET.decode(connection.call(ALARM_GET.path, b"", (), limit_s)).alarms:
                return False
        except WireError:
            return False
        finally:
            connection.close()
        healths.append(EndpointHealth(endpoint=endpoint, healthy=True, took=took))
    PlainDisplay(is_hex=False).endpoint_health(healths)
    return bool(healths)


def _dial(settings: Settings, endpoint: str) -> BlockingConnection | None:
    """Return a connection, or None if the client library has to dial."""
    parts = re.fullmatch(_ADDRESS, endpoint)
    if parts is None or int(parts[4]) > _PORT_MAX or _needs_library(settings):
        return None
    scheme, authority, host, port = parts.groups()
    context = None
    try:
        if asks_for_tls(settings):
            files, verify = TlsPaths(settings), not settings.insecure_skip_tls_verify
            roots, pair = tls_context.read_files(files, verify=verify)
            context = tls_context.new_context(files, roots, pair, "h2")
            if scheme == "http":  # invalid files are an error even so
                context = None
        elif scheme == "https":
            return None
    except OSError, ConfigError:
        return None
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
    return bool(
        settings.write_out != "simple"
        or settings.user
        or settings.auth_jwt_token
        or settings.discovery_srv
        or settings.max_request_bytes
        or settings.max_recv_bytes
        or os.environ.get("HTTPS_PROXY")
        or os.environ.get("https_proxy")
    )
