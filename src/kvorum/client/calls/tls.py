"""Client TLS options and contexts.

The files are validated when the client is created, not at each handshake.
"""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from kvorum.errors import ConfigError

if TYPE_CHECKING:
    import ssl

UNKNOWN_AUTHORITY = "certificate signed by unknown authority"
EXPIRED = "certificate has expired or is not yet valid"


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

    OpenSSL verifies first, because it is quick to load. A certificate that it rejects is verified
    again by Go's rules, so the client reaches every member that etcd's client reaches.

    Raises:
        ConfigError: A file is unreadable or invalid.
    """

    def __init__(self, options: TlsOptions, *, verify: bool) -> None:
        if (options.cert_file is None) != (options.key_file is None):
            raise ConfigError(
                "KeyFile and CertFile must both be present"
                f"[key: {options.key_file or ''}, cert: {options.cert_file or ''}]"
            )
        self._roots = _read_roots(options) if verify or options.ca_file is not None else []
        pair = _read_pair(options)
        self.unverified_context = self.context = _new_context(options, None, pair)
        if verify:
            self.context = _new_context(options, self._roots, pair)
        for context in (self.context, self.unverified_context):
            context.set_alpn_protocols(["h2"])

    def verify_as_go(self, session: Any, host: str) -> None:
        """Verify the certificate of an `ssl.SSLObject`.

        Raises:
            PermissionError: It is rejected. Common causes have Go's text.
        """
        import ssl  # noqa: PLC0415

        from kvorum.tls import alerts, der, trust, verifier  # noqa: PLC0415 - pyOpenSSL

        try:
            roots = trust.Trust(map(der.Cert, self._roots))
        except ValueError as error:
            raise PermissionError(f"a CA certificate is malformed: {error}") from None
        # Public since Python 3.13.
        sent = session._sslobj.get_unverified_chain() or ()
        chain = [ssl.PEM_cert_to_DER_cert(cert.public_bytes()) for cert in sent]
        try:
            holder, _ = verifier.Verifier(roots, trust.SERVER_AUTH).verify(chain, is_resumed=False)
        except alerts.RejectedError as error:
            texts = {
                alerts.Alert.UNKNOWN_CA: UNKNOWN_AUTHORITY,
                alerts.Alert.EXPIRED_CERTIFICATE: EXPIRED,
            }
            raise PermissionError(texts.get(error.alert, str(error))) from None
        holder.check_host(host)


def load_context(options: TlsOptions, *, verify: bool = True) -> ssl.SSLContext:
    """Build an `ssl.SSLContext` for HTTP/1.1. Without `verify`, it accepts any certificate.

    Raises:
        ConfigError: A file is invalid.
    """
    return _new_context(options, _read_roots(options) if verify else None, _read_pair(options))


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
    """Load the key pair. `ssl` accepts only paths, and a copy of the key must not reach a disk."""
    if sys.platform != "linux":
        context.load_cert_chain(options.cert_file or "", options.key_file)
        return
    with open(os.memfd_create("pair"), "wb") as file:
        file.write(pair)
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")


def _new_context(options: TlsOptions, roots: list[bytes] | None, pair: bytes) -> ssl.SSLContext:
    """Build a context that trusts `roots`, or any certificate if that is None."""
    import ssl  # noqa: PLC0415 - 10 ms that only TLS needs

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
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
