"""A copy of each certificate that a CA has issued, so that it can revoke the overwritten ones."""

import re
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509

from kvorum.durable import fsync_directory
from kvorum.presence import path_exists
from kvorum.tls.pem import write_certs

_COPY_NAME: Final = re.compile(r"(.+)-([0-9a-f]+)\.pem", re.DOTALL)


class Copy(NamedTuple):
    """A certificate in the history."""

    path: Path
    file_name: str
    """Of the file that it was issued as."""
    serial: int


class History:
    """A directory of files named `FILE-SERIAL.pem`. Each is written once, and never deleted."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def add(self, file_name: str, cert: x509.Certificate) -> None:
        """Keep `cert` durably. Raises OSError."""
        if not path_exists(self._directory):
            self._directory.mkdir(exist_ok=True)
            fsync_directory(self._directory.parent)
        path = self._directory / f"{file_name}-{cert.serial_number:x}.pem"
        if not path_exists(path):
            write_certs(path, [cert])

    def copies(self) -> list[Copy]:
        """Return the copies, without reading them. Raises OSError."""
        paths = sorted(self._directory.iterdir()) if path_exists(self._directory) else []
        return [
            Copy(path, match[1], int(match[2], 16))
            for path in paths
            if (match := _COPY_NAME.fullmatch(path.name))
        ]
