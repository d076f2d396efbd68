"""Process helpers shared by the server, the gateway and the gRPC proxy."""

import socket
import sys

from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cluster.urls import split_host_port
from kvorum.embed import sd_notify
from kvorum.errors import ConfigError
from kvorum.golang.text import read_digits
from kvorum.logs.logger import Logger
from kvorum.logs.streams import QueuedStderr
from kvorum.network.resolving import resolve
from kvorum.rpc.listener import bind
from kvorum.runtime.threads import NO_THREAD


def unblock_stderr() -> None:
    """Send all that is written to `sys.stderr` through the queue of the server log."""
    try:
        sys.stderr = QueuedStderr()
    except RuntimeError:
        raise SystemExit(f"etcd: {NO_THREAD}") from None


def notify_init_daemon(log: Logger) -> None:
    """Send READY=1 to systemd if it expects a notification."""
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
    """Print why a gateway or proxy cannot start, as stock does, and return the error to raise."""
    sys.stderr.write(f"{reason}\n")
    return CommandError(Exit.ERROR, text=None)


def bind_to(address: str) -> socket.socket:
    """Return a socket listening on `host:port`, or on all addresses if the host is empty.

    Raises:
        ConfigError: The address is invalid, not local or in use.
    """
    try:
        host, port = split_host_port(address)
        if not (port.isascii() and port.isdecimal()):
            raise ConfigError(address)
    except ConfigError:
        raise ConfigError(f"failed to validate listen address: {address}") from None
    try:
        host, _ = split_host_port(resolve(host or "0.0.0.0", port=0))
    except OSError:
        raise ConfigError(f"listen tcp: lookup {host}: no such host") from None
    return bind(host, read_digits(port))
