"""A CA's record of what it has issued and revoked. The files beside it get overwritten or moved."""

import re
from collections.abc import Iterable
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kvorum.files.durable import fsync_directory, replace_file
from kvorum.files.presence import path_exists
from kvorum.tls.blocks import read_file
from kvorum.tls.pem import read_certs

DIRECTORY: Final = "issued"
_COPY_NAME: Final = re.compile(r"(.+)-[0-9a-f]+\.pem", re.DOTALL)
_GENERATION: Final = re.compile(rb"Generation: (\d{1,18})\r?\n")


class Copy(NamedTuple):
    """A certificate, and a file that has it."""

    cert: x509.Certificate
    path: Path
    file_name: str
    """Of the file that it was issued as."""
    generation: int = 0
    """Its place among the certificates of that file name, from 1; 0 if that is unknown.

    Dates cannot always tell: they have whole seconds, and clocks get set back.
    """


class History:
    """A directory whose files are written once, so that two versions of it can be merged.

    FILE-SERIAL.pem       a certificate, after a line with its generation
    revoked-DIGEST.crl    the entries that one revocation has added
    """

    def __init__(self, ca_directory: Path) -> None:
        self.directory = ca_directory / DIRECTORY

    def add(self, file_name: str, cert: x509.Certificate) -> None:
        """Keep `cert` durably, as the latest of its file name. Raises ConfigError, OSError."""
        name = f"{file_name}-{cert.serial_number:x}.pem"
        if not path_exists(self.directory / name):
            earlier = (path for path, of in self._copy_paths() if of == file_name)
            generation = max(map(_read_generation, earlier), default=0) + 1
            self._write(name, b"Generation: %d\n" % generation + cert.public_bytes(Encoding.PEM))

    def add_crl(self, crl: x509.CertificateRevocationList) -> None:
        """Keep `crl` durably. Raises OSError."""
        content = crl.public_bytes(Encoding.PEM)
        self._write(f"revoked-{sha256(content).hexdigest()[:16]}.crl", content)

    def copies(self) -> list[Copy]:
        """Return the certificates. Raises ConfigError, OSError."""
        return [
            Copy(read_certs(path)[0], path, file_name, _read_generation(path))
            for path, file_name in self._copy_paths()
        ]

    def crl_paths(self) -> list[Path]:
        return [path for path in self._paths() if path.suffix == ".crl"]

    def _copy_paths(self) -> Iterable[tuple[Path, str]]:
        matches = ((path, _COPY_NAME.fullmatch(path.name)) for path in self._paths())
        return [(path, match[1]) for path, match in matches if match]

    def _paths(self) -> list[Path]:
        return sorted(self.directory.iterdir()) if path_exists(self.directory) else []

    def _write(self, name: str, content: bytes) -> None:
        if not path_exists(self.directory):
            self.directory.mkdir(exist_ok=True)
            fsync_directory(self.directory.parent)
        replace_file(self.directory / name, content)


def _read_generation(path: Path) -> int:
    match = _GENERATION.match(read_file(path))
    return int(match[1]) if match else 0
