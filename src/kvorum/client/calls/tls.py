"""Client TLS options and contexts.

The files are validated when the client is created, not at each handshake.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING

from kvorum.errors import ConfigError

if TYPE_CHECKING:
    import ssl

    from kvorum.client.calls.handshake import VerifyChain
    from kvorum.tls.verifier import Verifier

UNKNOWN_AUTHORITY = "certificate signed by unknown authority"
EXPIRED = "certificate has expired or is not yet valid"
_GATED_CRYPTO_OIDS = (
    bytes.fromhex("06096086480186f8420401"),
    bytes.fromhex("060a2b0601040182370a0303"),
)
"""Netscape's and Microsoft's Server Gated Cryptography, which OpenSSL takes for serverAuth."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsOptions:
    """Paths of the PEM files for TLS.

    Attributes:
        ca_file: CA bundle for verifying members. Defaults to the system's CAs.
        cert_file: Client certificate, for mTLS.
        key_file: Private key for `cert_file`.
    """

    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None


class ClientTls:
    """The TLS contexts of one client. The files are read once.

    OpenSSL verifies first (`context`), because it is quick to load. If it rejects a certificate, a
    second connection applies Go's rules (`go_context`), so the client reaches every member that
    etcd's client reaches. A rejection is an `ssl.SSLCertVerificationError`, and the server does
    not get our certificate.

    Raises:
        ConfigError: A file is unreadable or invalid.
    """

    def __init__(self, options: TlsOptions, *, verify: bool, protocol: str = "h2") -> None:
        if (options.cert_file is None) != (options.key_file is None):
            raise ConfigError(
                "KeyFile and CertFile must both be present"
                f"[key: {options.key_file or ''}, cert: {options.cert_file or ''}]"
            )
        self._roots = _read_roots(options) if verify or options.ca_file is not None else []
        self._options, self._pair, self._protocol = options, _read_pair(options), protocol
        self.context = self._new_context(
            self._roots if verify else None, _check_usage if verify else None
        )

    @cached_property
    def go_context(self) -> ssl.SSLContext:
        """The context that verifies by Go's rules alone."""
        from kvorum.tls import der, trust, verifier  # noqa: PLC0415 - pyOpenSSL

        roots = []
        for root in self._roots:
            with suppress(ValueError):  # only OpenSSL can use it
                roots.append(der.Cert(root))
        go_verifier = verifier.Verifier(trust.Trust(roots), trust.SERVER_AUTH)
        return self._new_context(None, partial(_verify_as_go, go_verifier))

    def _new_context(
        self, roots: list[bytes] | None, verify_chain: VerifyChain | None
    ) -> ssl.SSLContext:
        context = _new_context(self._options, roots, self._pair, verify_chain)
        context.set_alpn_protocols([self._protocol])
        return context


def _check_usage(path: Sequence[bytes], _host: str) -> None:
    """Leave a path to Go's rules if OpenSSL may have accepted it without serverAuth."""
    if any(oid in cert for cert in path for oid in _GATED_CRYPTO_OIDS):
        raise PermissionError("certificate specifies an incompatible key usage")


def _verify_as_go(verifier: Verifier, chain: Sequence[bytes], host: str) -> None:
    """Raise PermissionError unless Go accepts `chain`. Common causes have Go's text."""
    from kvorum.tls.alerts import Alert, RejectedError  # noqa: PLC0415 - cryptography

    try:
        holder, _ = verifier.verify(chain, is_resumed=False)
    except RejectedError as error:
        texts = {Alert.UNKNOWN_CA: UNKNOWN_AUTHORITY, Alert.EXPIRED_CERTIFICATE: EXPIRED}
        raise PermissionError(texts.get(error.alert, str(error))) from None
    holder.check_host(host)


def load_context(options: TlsOptions, *, verify: bool = True) -> ssl.SSLContext:
    """Build an `ssl.SSLContext` for HTTP/1.1. Without `verify`, it accepts any certificate.

    On a socket it applies OpenSSL's rules alone; `http_connection` applies the client's.

    Raises:
        ConfigError: A file is invalid.
    """
    roots = _read_roots(options) if verify else None
    return _new_context(options, roots, _read_pair(options), _check_usage if verify else None)


def _read_roots(options: TlsOptions) -> list[bytes]:
    """Return the trusted CAs as DER, by default the system's."""
    from kvorum.tls import blocks  # noqa: PLC0415 - only TLS needs it

    if sys.platform == "win32" and options.ca_file is None:  # its CAs are not in files
        import ssl  # noqa: PLC0415

        return ssl.create_default_context().get_ca_certs(binary_form=True)
    if options.ca_file is None:
        return list(blocks.system_certificates())
    return list(blocks.read_certificates(options.ca_file, any_label=True))


def _read_pair(options: TlsOptions) -> bytes:
    """Return the chain and the key in the one form of PEM that OpenSSL reads, if there are any."""
    from kvorum.tls import blocks  # noqa: PLC0415 - as above

    if not options.cert_file:
        return b""
    chain = blocks.certificates_pem(blocks.read_certificates(options.cert_file))
    return chain + blocks.read_private_key(options.key_file or options.cert_file).encode()


def _load_pair(context: ssl.SSLContext, options: TlsOptions, pair: bytes) -> None:
    """Load the key pair. `ssl` accepts only paths, and a copy of the key must not reach a disk.

    Without a memfd, OpenSSL reads the user's own files, by its stricter rules for PEM.
    """
    if sys.platform == "linux" and _load_pair_from_memory(context, pair):
        return
    cert_file = options.cert_file or ""
    for path in (cert_file, options.key_file or cert_file):
        if not os.path.isfile(path):  # a pipe is drained by now, and opening it again would hang
            raise ConfigError(f"{path}: not a regular file, which this system needs for a key pair")
    context.load_cert_chain(cert_file, options.key_file)


def _load_pair_from_memory(context: ssl.SSLContext, pair: bytes) -> bool:
    """Return False if a sandbox forbids memfds or hides /proc."""
    from kvorum.tls.memfd import create_memfd  # noqa: PLC0415 - only TLS needs it

    try:
        descriptor = create_memfd("pair", pair)
    except OSError:
        return False
    try:
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    except (FileNotFoundError, PermissionError):
        return False
    finally:
        os.close(descriptor)
    return True


def _new_context(
    options: TlsOptions, roots: list[bytes] | None, pair: bytes, verify_chain: VerifyChain | None
) -> ssl.SSLContext:
    """Build a context that trusts `roots` (None: any certificate) and calls `verify_chain`."""
    import ssl  # noqa: PLC0415 - 10 ms that only TLS needs

    from kvorum.client.calls.handshake import VerifyingContext  # noqa: PLC0415 - as above

    context = VerifyingContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_chain = verify_chain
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
                f"{options.ca_file}: no valid CA certificate found ({error})"
            ) from error
    if pair:
        try:
            _load_pair(context, options, pair)
        except ssl.SSLError as error:
            if "KEY_VALUES_MISMATCH" in str(error):
                raise ConfigError("tls: private key does not match public key") from error
            raise ConfigError(f"{options.cert_file}, {options.key_file}: {error}") from error
    return context
