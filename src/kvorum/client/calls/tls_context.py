"""Builds a client's TLS context from its files.

A short run of etcdctl loads this module, so it avoids slow imports: see docs/internals/hot-path.md.
"""

import os
import sys
from collections.abc import Sequence
lazy import ssl

from kvorum.base.static import Protocol
from kvorum.errors import ConfigError
lazy from kvorum.client.calls.handshake import VerifyChain, VerifyingContext
lazy from kvorum.tls import blocks
lazy from kvorum.tls.memfd import create_memfd

_GATED_CRYPTO_OIDS = (
    bytes.fromhex("06096086480186f8420401"),
    bytes.fromhex("060a2b0601040182370a0303"),
)
"""Netscape's and Microsoft's Server Gated Cryptography, which OpenSSL takes for serverAuth."""


class TlsFiles(Protocol):
    """The paths of the PEM files, as in `TlsOptions`."""

    @property
    def ca_file(self) -> str | None: ...
    @property
    def cert_file(self) -> str | None: ...
    @property
    def key_file(self) -> str | None: ...


def read_files(files: TlsFiles, *, verify: bool) -> tuple[list[bytes] | None, bytes]:
    """Return the roots and the key pair for `new_context`.

    Raises:
        ConfigError: A file is unreadable or invalid.
    """
    if (files.cert_file is None) != (files.key_file is None):
        raise ConfigError(
            "KeyFile and CertFile must both be present"
            f"[key: {files.key_file or ''}, cert: {files.cert_file or ''}]"
        )
    roots = read_roots(files) if verify or files.ca_file is not None else []
    return roots if verify else None, read_pair(files)


def _check_usage(path: Sequence[bytes], _host: str) -> None:
    """Reject a chain that OpenSSL may have accepted without serverAuth, so Go's rules decide."""
    if any(oid in cert for cert in path for oid in _GATED_CRYPTO_OIDS):
        raise PermissionError("certificate specifies an incompatible key usage")


def read_roots(files: TlsFiles) -> list[bytes]:
    """Return the trusted CAs as DER, by default the system's."""
    if sys.platform == "win32" and files.ca_file is None:  # its CAs are not in files
        return ssl.create_default_context().get_ca_certs(binary_form=True)
    if files.ca_file is None:
        return list(blocks.system_certificates())
    return list(blocks.read_certificates(files.ca_file, any_label=True))


def read_pair(files: TlsFiles) -> bytes:
    """Return the chain and the key in the one form of PEM that OpenSSL reads, if there are any."""
    if not files.cert_file:
        return b""
    chain = blocks.certificates_pem(blocks.read_certificates(files.cert_file))
    return chain + blocks.read_private_key(files.key_file or files.cert_file).encode()


def _load_pair(context: ssl.SSLContext, files: TlsFiles, pair: bytes) -> None:
    """Load the key pair. `ssl` accepts only paths, and a copy of the key must not reach a disk.

    Without a memfd, OpenSSL reads the user's own files, by its stricter rules for PEM.
    """
    if sys.platform == "linux" and _load_pair_from_memory(context, pair):
        return
    cert_file = files.cert_file or ""
    for path in (cert_file, files.key_file or cert_file):
        if not os.path.isfile(path):  # a pipe is drained by now, and opening it again would hang
            raise ConfigError(f"{path}: not a regular file, which this system needs for a key pair")
    context.load_cert_chain(cert_file, files.key_file)


def _load_pair_from_memory(context: ssl.SSLContext, pair: bytes) -> bool:
    """Return False if a sandbox forbids memfds or hides /proc."""
    try:
        descriptor = create_memfd("pair", pair)
    except OSError:
        return False
    try:
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    except FileNotFoundError, PermissionError:
        return False
    finally:
        os.close(descriptor)
    return True


def new_context(
    files: TlsFiles,
    roots: list[bytes] | None,
    pair: bytes,
    protocol: str,
    verify_chain: VerifyChain | None = None,
) -> VerifyingContext:
    """Build a context that trusts `roots`. If they are None, only `verify_chain` can reject."""
    try:
        context = VerifyingContext(ssl.PROTOCOL_TLS_CLIENT)
    except ssl.SSLError as error:
        raise ConfigError(
            f"OpenSSL's configuration allows no TLS (OPENSSL_CONF): {error}"
        ) from None
    context.set_alpn_protocols([protocol])
    context.verify_chain = verify_chain if roots is None else _check_usage
    context.hostname_checks_common_name = False
    context.options |= ssl.OP_NO_RENEGOTIATION  # it could replace the verified certificate
    if roots is None:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif roots:
        try:
            context.load_verify_locations(cadata=b"".join(roots))
        except ssl.SSLError as error:
            raise ConfigError(
                f"{files.ca_file}: no valid CA certificate found ({error})"
            ) from error
    if pair:
        try:
            _load_pair(context, files, pair)
        except ssl.SSLError as error:
            if "KEY_VALUES_MISMATCH" in str(error):
                raise ConfigError("tls: private key does not match public key") from error
            if "NO_CERTIFICATE_ASSIGNED" in str(error):  # OpenSSL has one slot for each key type
                raise ConfigError("tls: private key type does not match public key type") from error
            raise ConfigError(f"{files.cert_file}, {files.key_file}: {error}") from error
    return context
