"""The console's listener: loopback, or any address with TLS."""

import asyncio
import secrets
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import ip_address

import uvicorn

from kvorum.cluster.urls import join_host_port, split_host_port
from kvorum.console.api.call import Console
from kvorum.console.app import create_app
from kvorum.console.connections import Connections
from kvorum.console.guard import HEADERS, Guard
from kvorum.errors import ConfigError
from kvorum.network.resolving import is_wildcard, listening_socket, resolve
from kvorum.tls.names import PeerIdentity
from kvorum.tls.pem import read_chain

SHUTDOWN_S = 2
PORT_MAX = 65535


@dataclass(frozen=True, slots=True)
class Listener:
    """A checked `--listen`."""

    host: str
    """The name in the console's URL."""
    address: str
    port: int
    identity: PeerIdentity
    """The names that requests may be addressed to."""
    cert_file: str
    key_file: str


def plan_listener(listen: str, cert_file: str, key_file: str) -> Listener:
    """Check the listener's flags.

    Raises:
        ConfigError: they are invalid, or would expose the console without TLS.
    """
    host, port = split_host_port(listen)
    if not (port.isascii() and port.isdecimal() and len(port) <= 5 and int(port) <= PORT_MAX):
        raise ConfigError(f"--listen {listen}: the port must be a number up to {PORT_MAX}")
    if bool(cert_file) != bool(key_file):
        raise ConfigError("--listen-cert and --listen-key must be passed together")
    host = host or "0.0.0.0"
    try:
        address = split_host_port(resolve(host, int(port)))[0]
    except (OSError, UnicodeError) as error:
        raise ConfigError(f"--listen {listen}: {error}") from None
    if cert_file:
        cert = read_chain(cert_file)[0]
        identity = PeerIdentity(dns_names=cert.dns_names, addresses=cert.addresses)
        if not identity.matches_host(host):
            names = [name for name in (*cert.dns_names, *cert.addresses) if "*" not in name]
            if not (names and is_wildcard(address)):
                raise ConfigError(f"--listen-cert {cert_file} is not valid for {host}")
            host = names[0]
    elif ip_address(address).is_loopback:
        identity = PeerIdentity("", ("localhost", host), ("127.0.0.1", "::1", address))
    else:
        raise ConfigError(
            f"--listen {listen} is not a loopback address, so it needs TLS: pass --listen-cert and "
            "--listen-key"
        )
    return Listener(host, address, int(port), identity, cert_file, key_file)


async def serve(
    console: Console, listener: Listener, stopping: asyncio.Event, on_ready: Callable[[str], None]
) -> None:
    """Serve until `stopping` is set. `on_ready` receives the URL, with a new token.

    Raises:
        ConfigError: the address cannot be bound, or the TLS files are unusable.
    """
    token = secrets.token_urlsafe(24)
    config = uvicorn.Config(
        Guard(create_app(console, stopping), token, listener.identity),
        interface="asgi3",
        http="h11",
        ws="none",
        lifespan="off",
        log_config=None,
        log_level="error",
        access_log=False,
        proxy_headers=False,
        server_header=False,
        headers=HEADERS,
        timeout_graceful_shutdown=SHUTDOWN_S,
        ssl_certfile=listener.cert_file or None,
        ssl_keyfile=listener.key_file or None,
    )
    try:
        config.load()
    except OSError as error:
        raise ConfigError(f"--listen-cert and --listen-key: {error}") from None
    with _bind(listener) as bound:
        scheme = "https" if listener.cert_file else "http"
        # A fragment is sent to no server, so the token stays out of logs.
        on_ready(
            f"{scheme}://{join_host_port(listener.host, bound.getsockname()[1])}/#token={token}"
        )
        await _Server(config, stopping, bound).serve(sockets=[])  # `_Server` accepts by itself


def _bind(listener: Listener) -> socket.socket:
    bound, address = listening_socket(listener.address)
    try:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        bound.bind((address, listener.port))
        bound.listen()
    except OSError as error:
        bound.close()
        where = join_host_port(address, listener.port)
        raise ConfigError(f"cannot listen on {where}: {error.strerror}; see --listen") from None
    return bound


class _Server(uvicorn.Server):
    """Accepts through `Connections`, stops on an event, and leaves signals to the caller."""

    def __init__(
        self, config: uvicorn.Config, stopping: asyncio.Event, bound: socket.socket
    ) -> None:
        super().__init__(config)
        self._stopping = stopping
        self._bound = bound
        self._connections = Connections(config, self.server_state)

    async def main_loop(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            accepting = tasks.create_task(self._connections.accept_from(self._bound))
            await super().main_loop()
            accepting.cancel()

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield

    async def on_tick(self, counter: int) -> bool:
        self._connections.drop_idle()
        return await super().on_tick(counter) or self._stopping.is_set()
