"""Client TLS options, and the gRPC credentials built from them.

The files are validated with `ssl` when the client is created. gRPC would only fail each handshake
later, and write the reason to its own log.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import TYPE_CHECKING

from kvorum.errors import ConfigError

if TYPE_CHECKING:
    import ssl

    import grpc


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


def load_credentials(options: TlsOptions) -> grpc.ChannelCredentials:
    """Build gRPC channel credentials from `options`.

    Raises:
        ConfigError: A file is unreadable or invalid.
    """
    import grpc  # noqa: PLC0415 - loaded only by those who connect

    if (options.cert_file is None) != (options.key_file is None):
        raise ConfigError(
            "KeyFile and CertFile must both be present"
            f"[key: {options.key_file or ''}, cert: {options.cert_file or ''}]"
        )
    roots = _read_roots(options)
    chain, key = _read_pair(options) if options.cert_file else (None, None)
    load_context(options, verify=False)  # an error here is clearer than a failed handshake
    return grpc.ssl_channel_credentials(
        root_certificates=roots or None, private_key=key, certificate_chain=chain
    )


def _read_roots(options: TlsOptions) -> bytes:
    """Return the trusted CAs, by default the system's. gRPC would use its bundled list."""
    from kvorum.tls import blocks  # noqa: PLC0415 - only TLS needs it

    if options.ca_file is None:
        return blocks.certificates_pem(blocks.system_certificates())
    return blocks.certificates_pem(blocks.read_certificates(options.ca_file, any_label=True))


def _read_pair(options: TlsOptions) -> tuple[bytes, bytes]:
    """Return the chain and the key in the one form of PEM that gRPC and OpenSSL both read."""
    from kvorum.tls import blocks  # noqa: PLC0415 - as above

    cert_file = options.cert_file or ""
    chain = blocks.certificates_pem(blocks.read_certificates(cert_file))
    return chain, blocks.read_private_key(options.key_file or cert_file).encode()


def _load_pair(context: ssl.SSLContext, options: TlsOptions) -> None:
    """Load the key pair through an anonymous (in-memory) file, since `ssl` accepts only paths."""
    import tempfile  # noqa: PLC0415 - as above

    content = b"".join(_read_pair(options))
    in_memory = hasattr(os, "memfd_create")
    with open(os.memfd_create("pair"), "wb") if in_memory else tempfile.TemporaryFile() as file:
        file.write(content)
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")


def load_context(options: TlsOptions, *, verify: bool = True) -> ssl.SSLContext:
    """Build an `ssl.SSLContext` from `options`. Without `verify`, it accepts any certificate.

    Raises:
        ConfigError: A file is invalid.
    """
    import ssl  # noqa: PLC0415 - 10 ms that only TLS needs

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if not verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if (verify or options.ca_file is not None) and (roots := _read_roots(options)):
        try:
            context.load_verify_locations(cadata=roots.decode())
        except ssl.SSLError as error:
            raise ConfigError(
                f"{options.ca_file}: no valid CA certificate found ({error})"
            ) from error
    if options.cert_file is not None:
        try:
            _load_pair(context, options)
        except ssl.SSLError as error:
            if "KEY_VALUES_MISMATCH" in str(error):
                raise ConfigError("tls: private key does not match public key") from error
            raise ConfigError(f"{options.cert_file}, {options.key_file}: {error}") from error
    return context
