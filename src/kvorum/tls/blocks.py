"""Reads PEM files and the system's CAs as Go does. Stdlib only, since clients import it.

Source: Go encoding/pem, crypto/tls (X509KeyPair), crypto/x509 (root_unix.go).
"""

import base64
import binascii
import os
import re
import stat
from collections import namedtuple
from collections.abc import Iterable, Iterator
from contextlib import suppress
lazy from pathlib import Path
lazy from typing import Final

from kvorum.errors import ConfigError
from kvorum.tls import der

CERTIFICATE: Final = "CERTIFICATE"

_BLOCK: Final = re.compile(
    rb"^(?:\xef\xbb\xbf)?"  # a BOM, for which Go would skip the block
    rb"-----BEGIN ([^\n]*)-----[ \t]*\r?\n"
    rb"((?:(?!-----)[^\n:]*:[^\n]*\n)*+)"
    rb"([^-]*+)(?<=\n)-----END \1-----[ \t]*\r?$",
    re.MULTILINE,
)
_KEY_LABELS: Final = {der.INTEGER: "RSA PRIVATE KEY", der.OCTET_STRING: "EC PRIVATE KEY"}
"""PEM labels by the tag of a key's second field. Anything else is PKCS #8."""
_SYSTEM_FILES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Arch
    "/etc/pki/tls/certs/ca-bundle.crt",  # Fedora
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/pki/tls/cacert.pem",  # OpenELEC
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # RHEL
    "/etc/ssl/cert.pem",  # Alpine
)
_SYSTEM_DIRECTORIES: Final = "/etc/ssl/certs:/etc/pki/tls/certs"

_drained_pipes: dict[tuple[str, int], bytes] = {}


class Block(namedtuple("Block", "label content headers", defaults=[b""])):
    """A decoded PEM block. Importing `typing.NamedTuple` would slow etcdctl down."""

    __slots__ = ()
    label: str
    content: bytes
    headers: bytes

    def encode(self) -> bytes:
        """Encode the block as canonical PEM, which every library accepts."""
        text = base64.b64encode(self.content).decode()
        lines = "".join(f"{text[start : start + 64]}\n" for start in range(0, len(text), 64))
        return f"-----BEGIN {self.label}-----\n{lines}-----END {self.label}-----\n".encode()


def read_file(path: str | Path) -> bytes:
    """Read a file. The contents of a FIFO are cached, since it can be read only once.

    Raises:
        ConfigError: The file is unreadable. The text is Go's.
    """
    try:
        status = os.stat(path)
        if not stat.S_ISFIFO(status.st_mode):
            return _read_bytes(path)
        pipe = (str(path), status.st_ino)
        if pipe not in _drained_pipes:
            _drained_pipes[pipe] = _read_bytes(path)
        return _drained_pipes[pipe]
    except OSError as error:
        raise ConfigError(f"open {path}: {(error.strerror or str(error)).lower()}") from None


def _read_bytes(path: str | Path) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def decode(data: bytes) -> Iterator[Block]:
    """Yield the well-formed blocks, and skip everything else."""
    for label, headers, text in _BLOCK.findall(data):
        with suppress(binascii.Error):
            content = base64.b64decode(text.translate(None, b" \t\r\n"), validate=True)
            yield Block(label.decode("latin-1"), content, headers)


def certificates_pem(certificates: Iterable[bytes]) -> bytes:
    return b"".join(Block(CERTIFICATE, content).encode() for content in certificates)


def read_certificates(path: str | Path, *, any_label: bool = False) -> list[bytes]:
    """Return the certificates in a PEM file as DER.

    `any_label` accepts them under any PEM label, as etcd does in a CA file.

    Raises:
        ConfigError: The file is unreadable or has no certificate.
    """
    found = [
        block.content
        for block in decode(read_file(path))
        if block.label == CERTIFICATE or (any_label and _is_certificate(block.content))
    ]
    if not found:
        raise ConfigError(f"{path}: no PEM certificate found")
    return found


def read_private_key(path: str | Path, *, any_label: bool = False) -> Block:
    """Return the first private key in a file, with the label that matches its encoding.

    `any_label` accepts it under any PEM label, as etcd does for JWTs.

    Raises:
        ConfigError: The file is unreadable, has no key, or the key is encrypted.
    """
    for label, content, headers in decode(read_file(path)):
        is_labeled = f" {label}".endswith(" PRIVATE KEY")
        if is_labeled or any_label:
            with suppress(ValueError):
                return private_key_block(content)
        if is_labeled and ("ENCRYPTED" in label or b"ENCRYPTED" in headers):
            raise ConfigError(f"{path}: the key is encrypted; decrypt it first")
        if is_labeled:
            break
    raise ConfigError(f"{path}: no PEM private key found")


def private_key_block(content: bytes) -> Block:
    """Recognize a PKCS #1, SEC 1 or PKCS #8 key. Raises ValueError."""
    version, second, *rest = der.sequence(content)
    if version.tag != der.INTEGER or len(version.value) != 1:
        raise ValueError("not a private key")
    if second.tag in _KEY_LABELS:
        return Block(_KEY_LABELS[second.tag], content)
    # Go ignores what PKCS #8 has around the key: the version, attributes and the public key.
    fields = (der.Element(der.INTEGER, b"\0"), second, *rest[:1])
    key = der.Element(der.SEQUENCE, b"".join(field.encode() for field in fields))
    return Block("PRIVATE KEY", key.encode())


def system_certificates() -> list[bytes]:
    """Return the CAs of the system's bundle and of every file in its CA directories."""
    bundle = os.environ.get("SSL_CERT_FILE")
    paths = [path for path in ([bundle] if bundle else _SYSTEM_FILES) if os.access(path, os.R_OK)]
    del paths[1:]  # only the first bundle counts
    for directory in (os.environ.get("SSL_CERT_DIR") or _SYSTEM_DIRECTORIES).split(":"):
        with suppress(OSError):
            paths += [entry.path for entry in os.scandir(directory) if entry.is_file()]
    found: dict[bytes, None] = {}
    for path in dict.fromkeys(paths):
        with suppress(ConfigError):
            for label, content, headers in decode(read_file(path)):
                if label == CERTIFICATE and not headers:
                    found[content] = None
    return list(filter(_is_certificate, found))


def _is_certificate(content: bytes) -> bool:
    try:
        der.Cert(content)
    except ValueError:
        return False
    return True
