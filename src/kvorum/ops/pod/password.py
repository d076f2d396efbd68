"""Root's password in a Pod of the chart.

The kubelet updates a mounted Secret, but never a variable. The chart passes both, because `etcdctl`
reads only the variable.
"""

import asyncio
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvorum.client import Client
from kvorum.errors import ConfigError
from kvorum.ops.operation.errors import ProgressCallback
from kvorum.ops.status.invocation import Invocation

FILE_VARIABLE: Final = "KVORUM_ROOT_PASSWORD_FILE"
POLL_S: Final = 1.0


def find_password_file(report: ProgressCallback) -> Path | None:
    """Return the mounted Secret's file, if there is one that this Pod may read."""
    if not (name := os.environ.get(FILE_VARIABLE)):
        return None
    if not os.access(name, os.R_OK):
        report(
            f"warning: cannot read {name}, so a new root password needs a restart of this Pod;"
            " set podSecurityContext.fsGroup"
        )
        return None
    return Path(name)


def read_password(file: Path | None) -> str:
    """Return what the file has now, or without one the variable. Raises ConfigError or OSError."""
    content = file.read_bytes() if file else os.fsencode(os.environ.get("ETCDCTL_PASSWORD", ""))
    if not content:
        raise ConfigError("the password in auth.rootPasswordSecret is empty")
    try:
        return content.decode()
    except UnicodeDecodeError:
        raise ConfigError("the password in auth.rootPasswordSecret is not valid UTF-8") from None


async def wait_new_password(file: Path, password: str) -> None:
    """Return when the file has another valid password."""
    while True:
        await asyncio.sleep(POLL_S)
        with suppress(ConfigError, OSError):
            if read_password(file) != password:
                return


def client_with_password(invocation: Invocation, password: str, *endpoints: str) -> Client:
    """Return a new client with the invocation's user, TLS and options."""
    options = invocation.client.transport.options
    return Client(
        endpoints, user=invocation.user, password=password, tls=invocation.tls, options=options
    )
