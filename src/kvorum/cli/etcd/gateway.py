"""`etcd gateway start`."""

import asyncio
import signal
import socket
import sys
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import uvloop

from kvorum.cli import die_of
from kvorum.cli.etcd.process import bind_to, cannot_start, notify_init_daemon
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.pflag import BOOL, DURATION, PATH, STRING, STRINGS
from kvorum.client.calls.endpoint import parse_endpoint
from kvorum.cluster.urls import split_host_port
from kvorum.embed.open_files import client_connections_max, raise_file_limit
from kvorum.errors import ConfigError
from kvorum.golang.text import NS_PER_S
from kvorum.logs.line_queue import flush_logs
from kvorum.logs.logger import Logger
from kvorum.logs.outputs import early_logger
from kvorum.logs.python_warnings import route_warnings
from kvorum.network.resolving import look_up_host, socket_address
from kvorum.proxy.discovery import discover
from kvorum.proxy.tcp_proxy import Gateway, Remote
from kvorum.rpc.acceptor import Acceptor

DEFAULT_ENDPOINTS: Final = ["127.0.0.1:2379"]
DEFAULT_LISTEN: Final = "127.0.0.1:23790"
FILES_OF_A_CLIENT: Final = 2
"""One file descriptor for the client, and one for the member."""


@command("start", "", "Start the gateway")
@flag("listen-addr", STRING, DEFAULT_LISTEN, f"address to listen on  [default: {DEFAULT_LISTEN}]")
@flag(
    "endpoints",
    STRINGS,
    DEFAULT_ENDPOINTS,
    "comma-separated member endpoints  [default: 127.0.0.1:2379]",
)
@flag("discovery-srv", STRING, "", "domain whose DNS SRV records list the endpoints")
@flag("discovery-srv-name", STRING, "", "suffix of the SRV service name")
@flag("insecure-discovery", BOOL, False, "accept SRV endpoints without verifying them")
@flag("trusted-ca-file", PATH, "", "CA bundle for verifying SRV endpoints (default: system CAs)")
@flag(
    "retry-delay",
    DURATION,
    60 * NS_PER_S,
    "time before an unreachable endpoint is retried  [default: 1m0s]",
)
def start(call: Context) -> None:
    log = early_logger()
    route_warnings(log)
    if call.get_int("retry-delay") <= 0:
        raise cannot_start("--retry-delay must be above 0")
    raise_file_limit()
    try:
        remotes = _remotes(call, log)
        listener = _listen(call.get_str("listen-addr"), remotes)
        acceptor = Acceptor(log, client_connections_max() // FILES_OF_A_CLIENT)
    except ConfigError as error:
        raise cannot_start(error) from None
    log.info("Running: ", args=sys.argv)
    gateway = Gateway(listener, remotes, call.get_int("retry-delay") / NS_PER_S, log, acceptor)
    uvloop.run(_serve(gateway, log))


def _remotes(call: Context, log: Logger) -> list[Remote]:
    """Return the members to forward to.

    Raises:
        ConfigError: There are none, or an address is invalid.
    """
    endpoints = dict.fromkeys(call.get_strings("endpoints"), 0)  # all with the same SRV priority
    domain = call.get_str("discovery-srv")
    if domain:
        endpoints = discover(
            domain,
            call.get_str("discovery-srv-name"),
            call.get_str("trusted-ca-file"),
            insecure=call.get_bool("insecure-discovery"),
            log=log,
        )
    elif call.get_str("trusted-ca-file"):
        log.warn("--trusted-ca-file applies only to --discovery-srv; --endpoints are not verified")
    if not endpoints:
        raise ConfigError("no endpoints found")
    return [_remote(text, priority) for text, priority in endpoints.items()]


def _remote(text: str, priority: int) -> Remote:
    endpoint = parse_endpoint(text)
    if endpoint.problem or endpoint.is_unix:
        raise ConfigError(f'error parsing endpoint "{endpoint.address}"')
    host, port = split_host_port(endpoint.address)
    return Remote(host, int(port), priority)


def _listen(address: str, remotes: list[Remote]) -> socket.socket:
    """Bind the listener.

    Source: etcd server/etcdmain (the text); checked against 3.5.1.

    Raises:
        ConfigError: Binding failed, or an endpoint resolves to the listener. One client would then
            make the gateway connect to itself until it runs out of connections.
    """
    listener = bind_to(address)
    port = listener.getsockname()[1]
    lookups = {remote: look_up_host(remote.host) for remote in remotes if remote.port == port}
    for remote, lookup in lookups.items():
        # An unknown name may resolve later.
        if not lookup.exception() and (host := _own_address(lookup.result(), listener)):
            listener.close()
            raise ConfigError(
                f"SRV or endpoint ({remote.host}:{remote.port}->{host}:{remote.port}) "
                f"should not resolve to the gateway listen addr ({address})"
            )
    return listener


def _own_address(addresses: list[str], listener: socket.socket) -> str | None:
    """Return the one of `addresses` that reaches `listener`, if any."""
    own_host, own_port = listener.getsockname()[:2]
    for address in addresses:
        family, target = socket_address(address, own_port)
        if family != listener.family and own_host != "::":  # "::" is dual-stack
            continue
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(target)  # UDP: sends nothing, but resolves both ends of the route
            host: str = probe.getpeername()[0]
            is_local = host == probe.getsockname()[0] or ip_address(host).is_loopback
            if host == own_host or (is_local and ip_address(own_host).is_unspecified):
                return host
    return None


async def _serve(gateway: Gateway, log: Logger) -> None:
    """Serve until a signal kills the process. Only the log needs a graceful shutdown."""

    def on_signal(number: int) -> None:
        flush_logs()
        die_of(number)

    for number in (signal.SIGTERM, signal.SIGINT):
        if signal.getsignal(number) is not signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(number, on_signal, number)
    notify_init_daemon(log)
    gateway.start()
    await asyncio.Event().wait()
