"""systemd notifications: readiness, and more time for a start.

Source: sd_notify(3).
"""

import os
import socket


def is_listening() -> bool:
    """Return whether systemd expects notifications from this process."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def notify(state: str) -> None:
    """Send a state such as `READY=1`. Requires `is_listening`.

    Raises:
        OSError: Sending failed.
    """
    address = os.environ["NOTIFY_SOCKET"]
    address = "\0" + address[1:] if address.startswith("@") else address
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as daemon:
        daemon.sendto(state.encode(), address)
