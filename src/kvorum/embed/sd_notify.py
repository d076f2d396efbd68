"""What a service tells systemd: that it serves, and that its end takes longer.

Source: sd_notify(3).
"""

from __future__ import annotations

import os
import socket


def is_listening() -> bool:
    """Whether the process was started by systemd, and it wants to be told."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def notify(state: str) -> None:
    """Send `state`, such as `READY=1`. Only where `is_listening`.

    Raises:
        OSError: it cannot be sent.
    """
    address = os.environ["NOTIFY_SOCKET"]
    address = "\0" + address[1:] if address.startswith("@") else address
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as daemon:
        daemon.sendto(state.encode(), address)
