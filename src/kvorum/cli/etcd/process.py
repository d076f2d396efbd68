"""What the server, the gateway and the proxy have in common as processes."""

from __future__ import annotations

import socket

from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.stdio import write_error
from kvorum.cluster.urls import split_host_port
from kvorum.embed import sd_notify
from kvorum.errors import ConfigError
from kvorum.golang.text import read_digits
from kvorum.logs.logger import Logger
from kvorum.resolving import resolve
from kvorum.rpc.listener import bind


def notify_init_daemon(log: Logger) -> None:
    """Tell systemd that the process serves (sd_notify), where systemd asked for it."""
    if not sd_notify.is_listening():
        return
    log.info("notifying init daemon")
    try:
        sd_notify.notify("READY=1")
    except OSError as error:
        log.error("failed to notify init daemon", error=error)
        return
    log.info("successfully notified init daemon")


def cannot_start(reason: object) -> CommandError:
    """What ends a gateway or a proxy that cannot start: a line of text, as stock's."""
    write_error(f"{reason}\n")
    return CommandError(Exit.ERROR, None)


def bind_to(address: str) -> socket.socket:
    """A listening socket at `host:port`; without a host, on all addresses.

    Raises:
        ConfigError: there is no such address here, or it is in use.
    """
    try:
        host, port = split_host_port(address)
        if not (port.isascii() and port.isdecimal()):
            raise ConfigError(address)
    except ConfigError:
        raise ConfigError(f"failed to validate listen address: {address}") from None
    try:
        host, _ = split_host_port(resolve(host or "0.0.0.0", 0))
    except (OSError, UnicodeError):
        raise ConfigError(f"listen tcp: lookup {host}: no such host") from None
    return bind(host, read_digits(port))
