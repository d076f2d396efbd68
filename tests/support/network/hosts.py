"""Host names for chosen processes and threads: an /etc/hosts in a mount namespace of their own.

Source: Linux manual page mount_namespaces(7).
"""

import ctypes
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.network.namespace import check, libc

NOT_HERE = "this machine lets root mount nothing"
"""The start of a skip reason that tests/support/tiers.py allows."""

_CLONE_NEWNS = 0x20000
_MS_BIND, _MS_REC, _MS_PRIVATE = 0x1000, 0x4000, 0x40000


class Hosts:
    """Writes the addresses, by name, to `path`."""

    def __init__(self, path: Path, addresses: Mapping[str, str]) -> None:
        self._path = path
        lines = (f"{address} {name}\n" for name, address in addresses.items())
        path.write_text("".join(("127.0.0.1 localhost\n", *lines)))

    def command(self) -> list[str]:
        """Return the prefix of a command line whose process knows the names. It keeps its pid."""
        script = 'mount --bind "$0" /etc/hosts && exec "$@"'
        return ["unshare", "--mount", "--propagation=private", "sh", "-c", script, str(self._path)]

    def run[T](self, function: Callable[[], T]) -> T:
        """Call `function` in a thread that knows the names, as do threads and processes it starts.

        Not for Kvorum's commands, which the fork server starts: use `command`.
        """
        with ThreadPoolExecutor(1) as thread:
            thread.submit(self._enter).result()
            return thread.submit(function).result()

    def why_not(self) -> str | None:
        """Return why the names cannot be used on this machine, or None if they can."""
        try:
            return self.run(lambda: None)
        except PermissionError as error:
            return f"{NOT_HERE}: {error}"

    def _enter(self) -> None:
        check(libc.unshare(_CLONE_NEWNS))
        # Otherwise the bind mount would propagate to the machine's own namespace.
        check(libc.mount(None, b"/", None, ctypes.c_ulong(_MS_REC | _MS_PRIVATE), None))
        check(libc.mount(bytes(self._path), b"/etc/hosts", None, ctypes.c_ulong(_MS_BIND), None))
