"""Client TLS options and contexts.

The files must be valid when the client is created, and are read again for each connection.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import cached_property, partial
from typing import TYPE_CHECKING

from kvorum.errors import ConfigError

if TYPE_CHECKING:
    import ssl

    from kvorum.client.calls.handshake import VerifyChain, VerifyingContext
    from kvorum.tls.verifier import Verifier

UNKNOWN_AUTHORITY = "certificate signed by unknown authority"
EXPIRED = "certificate has expired or is not yet valid"
_NO_GO_RULES = (
    " (by OpenSSL's rules; etcd's are Go's, which need the extra `x509` of kvorum-client)"
)
_GATED_CRYPTO_OIDS = (
    bytes.fromhex("06096086480186f8420401"),
    bytes.fromhex("060a2b0601040182370a0303"),
)
"""Netscape's and Microsoft's Server Gated Cryptography, which OpenSSL takes for serverAuth."""


@dataclass(frozen=True, slots=True, kw_only=True, init=False)
class TlsOptions:
    """Paths of the PEM files for TLS, each given as a `str` or a `Path`.

    Attributes:
        ca_file: CA bundle for verifying members. Defaults to the system's CAs.
        cert_file: Client certificate, for mTLS.
        key_file: Private key for `cert_file`.
    """

    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None

    def __init__(
        self,
        *,
        ca_file: str | os.PathLike[str] | None = None,
        cert_file: str | os.PathLike[str] | None = None,
        key_file: str | os.PathLike[str] | None = None,
    ) -> None:
        for name, path in (("ca_file", ca_file), ("cert_file", cert_file), ("key_file", key_file)):
            object.__setattr__(self, name, None if path is None else os.fspath(path))


class ClientTls:
    """The TLS contexts of one client. Get one for each connection: changed files are reloaded.

    OpenSSL verifies first (`context`), because it is quick to load. If it rejects a certificate, a
    second connection applies Go's rules (`go_context`), so the client reaches every member that
    etcd's client reaches. A rejection is an `ssl.SSLCertVerificationError`, and the server does
    not get our certificate.

    The CA file and the key pair are reloaded independently. While one is missing or invalid, as
    between the writes of a certificate and its key, its previous content stays in use.

    Raises:
        ConfigError: A file is unreadable or invalid.
    """

    def __init__(self, options: TlsOptions, *, verify: bool, protocol: str = "h2") -> None:
        if (options.cert_file is None) != (options.key_file is None):
            raise ConfigError(
                "KeyFile and CertFile must both be present"
                f"[key: {options.key_file or ''}, cert: {options.cert_file or ''}]"
            )
        roots = _read_roots(options) if verify or options.ca_file is not None else []
        self._loaded = _Contexts(options, roots if verify else None, _read_pair(options), protocol)
        # A daemon changes its directory after it has created the client.
        paths = {name: path and os.path.abspath(path) for name, path in asdict(options).items()}
        self._loaded.options = TlsOptions(**paths)
        self._errors: list[str] = []

    @property
    def context(self) -> ssl.SSLContext:
        """The context that verifies by OpenSSL's rules."""
        return self._reload().context

    @property
    def go_context(self) -> ssl.SSLContext:
        """The context that verifies by Go's rules alone."""
        return self._reload().go_context

    def _reload(self) -> _Contexts:
        loaded, errors = self._loaded, []
        options = loaded.options
        if _are_files(options.cert_file, options.key_file):
            try:
                if (pair := _read_pair(options)) != loaded.pair:
                    loaded = replace(loaded, pair=pair)
            except (ConfigError, OSError) as error:
                errors.append(str(error))
        if loaded.roots is not None and _are_files(options.ca_file):
            try:
                if (roots := _read_roots(options)) != loaded.roots:
                    loaded = replace(loaded, roots=roots)
            except (ConfigError, OSError) as error:
                errors.append(str(error))
        if errors and errors != self._errors:
            import logging  # noqa: PLC0415 - a short command does without

            text = "failed to reload TLS files; keeping the previous ones: %s"
            logging.getLogger("kvorum.client").warning(text, "; ".join(errors))
        self._loaded, self._errors = loaded, errors
        return loaded


class LoadedTls(TlsOptions):
    """Options whose files have been read. The clients that get them share the contexts."""

    __slots__ = ("contexts",)
    contexts: ClientTls

    def __init__(self, options: TlsOptions, *, verify: bool) -> None:
        super().__init__(**asdict(options))
        object.__setattr__(self, "contexts", ClientTls(options, verify=verify))

    def __reduce__(self) -> tuple[object, ...]:
        return partial(TlsOptions, **asdict(self)), ()  # no private key in a pickle


@dataclass(repr=False, eq=False)
class _Contexts:
    """The contexts for one content of the files. Without `roots`, they accept any certificate."""

    options: TlsOptions
    roots: list[bytes] | None
    pair: bytes
    protocol: str

    def __post_init__(self) -> None:
        self.context = self._new(self.roots, None if self.roots is None else _check_usage)

    @cached_property
    def go_context(self) -> ssl.SSLContext:
        try:
            from kvorum.tls import der, trust, verifier  # noqa: PLC0415 - pyOpenSSL
        except ImportError:
            context = self._new(self.roots, _check_usage)
            context.rejection_hint = _NO_GO_RULES
            return context
        roots = []
        for root in self.roots or ():
            with suppress(ValueError):  # only OpenSSL can use it
                roots.append(der.Cert(root))
        go_verifier = verifier.Verifier(trust.Trust(roots), trust.SERVER_AUTH)
        return self._new(None, partial(_verify_as_go, go_verifier))

    def _new(self, roots: list[bytes] | None, verify_chain: VerifyChain | None) -> VerifyingContext:
        context = _new_context(self.options, roots, self.pair, verify_chain)
        context.set_alpn_protocols([self.protocol])
        return context


def _are_files(*paths: str | None) -> bool:
    """Return False for a pipe, and for a temporary file that is gone: neither is an error."""
    return all(path and os.path.isfile(path) for path in paths)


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
) -> VerifyingContext:
    """Build a context that trusts `roots` (None: any certificate) and calls `verify_chain`."""
    import ssl  # noqa: PLC0415 - 10 ms that only TLS needs

    from kvorum.client.calls.handshake import VerifyingContext  # noqa: PLC0415 - as above

    try:
        context = VerifyingContext(ssl.PROTOCOL_TLS_CLIENT)
    except ssl.SSLError as error:
        raise ConfigError(
            f"OpenSSL's configuration allows no TLS (OPENSSL_CONF): {error}"
        ) from None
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
