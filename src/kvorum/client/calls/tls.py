"""Client TLS options and contexts.

The files must be valid when the client is created, and are read again for each connection.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import cached_property, partial
lazy import logging
lazy import ssl

from kvorum.client.calls.tls_context import new_context, read_files, read_pair, read_roots
from kvorum.errors import ConfigError
lazy from kvorum.client.calls.handshake import VerifyChain, VerifyingContext
lazy from kvorum.tls.alerts import Alert, RejectedError
lazy from kvorum.tls.der import Cert
lazy from kvorum.tls.trust import SERVER_AUTH, Trust
lazy from kvorum.tls.verifier import Verifier

UNKNOWN_AUTHORITY = "certificate signed by unknown authority"
EXPIRED = "certificate has expired or is not yet valid"
_NO_GO_RULES = (
    " (by OpenSSL's rules; etcd's are Go's, which need the extra `x509` of kvorum-client)"
)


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
        self._loaded = _Contexts(options, *read_files(options, verify=verify), protocol)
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
                if (pair := read_pair(options)) != loaded.pair:
                    loaded = replace(loaded, pair=pair)
            except (ConfigError, OSError) as error:
                errors.append(str(error))
        if loaded.roots is not None and _are_files(options.ca_file):
            try:
                if (roots := read_roots(options)) != loaded.roots:
                    loaded = replace(loaded, roots=roots)
            except (ConfigError, OSError) as error:
                errors.append(str(error))
        if errors and errors != self._errors:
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
        self.context = self._new(self.roots)

    @cached_property
    def go_context(self) -> ssl.SSLContext:
        roots = []
        for root in self.roots or ():
            with suppress(ValueError):  # only OpenSSL can use it
                roots.append(Cert(root))
        try:
            verifier = Verifier(Trust(roots), SERVER_AUTH)
        except ImportError:  # of pyOpenSSL, an extra
            context = self._new(self.roots)
            context.rejection_hint = _NO_GO_RULES
            return context
        return self._new(roots=None, verify_chain=partial(_verify_as_go, verifier))

    def _new(
        self, roots: list[bytes] | None, verify_chain: VerifyChain | None = None
    ) -> VerifyingContext:
        return new_context(self.options, roots, self.pair, self.protocol, verify_chain)


def _are_files(*paths: str | None) -> bool:
    """Return False for a pipe, and for a temporary file that is gone: neither is an error."""
    return all(path and os.path.isfile(path) for path in paths)


def _verify_as_go(verifier: Verifier, chain: Sequence[bytes], host: str) -> None:
    """Raise PermissionError unless Go accepts `chain`. Common causes have Go's text."""
    try:
        holder = verifier.verify(chain, is_resumed=False)
    except RejectedError as error:
        texts = {Alert.UNKNOWN_CA: UNKNOWN_AUTHORITY, Alert.EXPIRED_CERTIFICATE: EXPIRED}
        raise PermissionError(texts.get(error.alert, str(error))) from None
    holder.check_host(host)
