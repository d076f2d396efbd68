"""What the two ends of a connection speak TLS with, always as the files are now.

Nobody else opens a certificate. A listener has a `TlsServer`, whoever connects to other members a
`TlsClient`. It gives the context of the next handshake, and says afterwards whether the other side
may stay.

Source: etcd client/pkg/transport; checked against 3.5.1 and 3.6.
"""

from __future__ import annotations

import ssl
from collections import OrderedDict
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from hashlib import sha256
from threading import Lock
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from cryptography import x509

from kvorum.errors import ConfigError
from kvorum.tls.ciphers import CIPHER_SUITES, DEFAULT_CIPHERS
from kvorum.tls.files import check_cas, check_pair, load_pair, revoked_serials
from kvorum.tls.info import TlsInfo
from kvorum.tls.inspecting import Certificate
from kvorum.tls.names import Holder, holder_of
from kvorum.tls.reloading import Reloaded

if TYPE_CHECKING:
    from kvorum.logs.logger import Logger

PROTOCOLS: Final = ("h2", "http/1.1")
VERSIONS: Final = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}
MAX_REMEMBERED_CHAINS: Final = 65_536
"""A client whose chain has been forgotten cannot resume its TLS 1.2 session."""


class Loaded(NamedTuple):
    """What the files have become."""

    context: ssl.SSLContext
    certificates: tuple[Certificate, ...]
    """Our own, and those of the CAs."""


class _Chain(NamedTuple):
    """What can change about a chain of certificates after a handshake has verified it."""

    serials: tuple[int, ...]
    valid_until: datetime


class _Side:
    """What both sides have.

    The handshake checks with the CAs who is at the other end, and `admit` with the other rules.
    """

    def __init__(
        self,
        info: TlsInfo,
        files: tuple[str, ...],
        load: Callable[[TlsInfo], Loaded],
        log: Logger,
        fallback: TlsInfo | None = None,
    ) -> None:
        self.info = info
        self._loaded = Reloaded(
            files, partial(load, info), log, partial(load, fallback) if fallback else None
        )
        self._revoked: Reloaded[dict[int, datetime]] | None = None
        if info.crl_file:
            self._revoked = Reloaded(
                [info.crl_file],
                partial(revoked_serials, info.crl_file),
                log,
                partial(revoked_serials, fallback.crl_file) if fallback else None,
            )

    def usable_files(self) -> dict[str, bytes]:
        """What the files held when they were last usable, by path."""
        return self._loaded.contents() | (self._revoked.contents() if self._revoked else {})

    def _chain(self, tls: ssl.SSLObject) -> _Chain:
        return _read_chain(tls)

    def context(self) -> ssl.SSLContext:
        """For one handshake."""
        return self._loaded.now().context

    def certificates(self) -> tuple[Certificate, ...]:
        """Those that are in use now."""
        return self._loaded.now().certificates

    def admit(self, tls: ssl.SSLObject) -> Holder:
        """Who is at the other end.

        Raises:
            PermissionError: the certificate was revoked, or is somebody else's.
        """
        holder, info = holder_of(tls), self.info
        has_rules = bool(info.allowed_cns or info.allowed_hostnames or info.crl_file)
        if not has_rules or tls.getpeercert(binary_form=True) is None:
            return holder
        is_allowed = (not info.allowed_cns or holder.common_name in info.allowed_cns) and (
            not info.allowed_hostnames or any(map(holder.is_called, info.allowed_hostnames))
        )
        if not is_allowed:
            raise PermissionError("client certificate authentication failed")
        if self._revoked is not None:
            revoked = self._revoked.now()
            for serial in self._chain(tls).serials:
                if serial in revoked:
                    raise PermissionError(f"transport: certificate serial {serial:x} revoked")
        return holder


class TlsServer(_Side):
    """What a listener speaks TLS with.

    Args:
        info: the files and the rules.
        log: told of the files.
        fallback: names copies of the files, which are used until those of `info` can be.

    Raises (when it is made):
        ConfigError: a file cannot be used.
    """

    def __init__(self, info: TlsInfo, log: Logger, fallback: TlsInfo | None = None) -> None:
        files = (info.cert_file, info.key_file, info.trusted_ca_file)
        super().__init__(info, files, _load_server, log, fallback)
        self._chains: OrderedDict[bytes, _Chain] = OrderedDict()
        """Of clients that may resume a session, by the digest of their certificate."""
        self._chains_lock = Lock()

    def admit(self, tls: ssl.SSLObject) -> Holder:
        """Who the client is.

        Raises:
            PermissionError: its certificate has expired, was revoked, or is somebody else's.
        """
        if tls.session_reused and self.info.wants_certificate:
            if self._chain(tls).valid_until < datetime.now(UTC):
                raise PermissionError("tls: the certificate of a resumed session has expired")
        elif self.info.wants_certificate and tls.version() == "TLSv1.2":
            # OpenSSL checks nothing on resumption, and `ssl` cannot turn its session cache off.
            digest, chain = _digest(tls), _read_chain(tls)
            with self._chains_lock:
                self._chains[digest] = chain
                self._chains.move_to_end(digest)
                if len(self._chains) > MAX_REMEMBERED_CHAINS:
                    self._chains.popitem(last=False)
        return super().admit(tls)

    def _chain(self, tls: ssl.SSLObject) -> _Chain:
        chain = self._chains.get(_digest(tls)) if tls.session_reused else _read_chain(tls)
        if chain is None:
            raise PermissionError("tls: the session is too old to be resumed")
        return chain


class TlsClient(_Side):
    """What this member connects to others with.

    Raises (when it is made):
        ConfigError: a file cannot be used.
    """

    def __init__(self, info: TlsInfo, log: Logger) -> None:
        files = (*info.own_client_pair, info.trusted_ca_file)
        super().__init__(info, files, _load_client, log)


def _load_server(info: TlsInfo) -> Loaded:
    known_by = info.trusted_ca_file if info.has_common_ca else ""
    own = check_pair(info.cert_file, info.key_file, ca_file=known_by)
    if info.client_cert_file or info.client_key_file:
        check_pair(info.client_cert_file, info.client_key_file, is_server=False)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trusted = info.trusted_ca_file if info.wants_certificate else ""
    load_pair(context, info.cert_file, info.key_file, trusted)
    context.options |= ssl.OP_NO_RENEGOTIATION
    # As in Go the client chooses. OpenSSL prefers AES-256, and takes longer for each handshake.
    context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
    context.num_tickets = 0  # no resumption in TLS 1.3; `TlsServer.admit` checks that of TLS 1.2
    context.set_alpn_protocols(PROTOCOLS)
    cas = []
    if info.wants_certificate:
        context.verify_mode = ssl.CERT_REQUIRED
        cas = _trust(context, info.trusted_ca_file, ssl.Purpose.CLIENT_AUTH)
    _set_limits(context, info)
    return Loaded(context, (own, *cas))


def _load_client(info: TlsInfo) -> Loaded:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.hostname_checks_common_name = False
    cert_file, key_file = info.own_client_pair
    found = []
    if cert_file:
        known_by = info.trusted_ca_file if info.has_common_ca else ""
        found.append(check_pair(cert_file, key_file, ca_file=known_by, is_server=False))
        context.load_cert_chain(cert_file, key_file, password="")
    if info.is_self_signed:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    else:
        found += _trust(context, info.trusted_ca_file, ssl.Purpose.SERVER_AUTH)
    _set_limits(context, info)
    return Loaded(context, tuple(found))


def _trust(context: ssl.SSLContext, ca_file: str, purpose: ssl.Purpose) -> list[Certificate]:
    """Trust the CAs of a file, or the system's; as in Go, each may be one below another CA."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if not ca_file:
        context.load_default_certs(purpose)
        return []
    found = check_cas(ca_file)
    context.load_verify_locations(ca_file)
    return found


def _set_limits(context: ssl.SSLContext, info: TlsInfo) -> None:
    context.minimum_version = VERSIONS[info.min_version or "TLS1.2"]
    if info.max_version:
        context.maximum_version = VERSIONS[info.max_version]
    if not info.cipher_suites:
        context.set_ciphers(DEFAULT_CIPHERS)
        return
    ciphers = ":".join(filter(None, map(CIPHER_SUITES.__getitem__, info.cipher_suites)))
    if not ciphers:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        return
    try:
        context.set_ciphers(ciphers)
    except ssl.SSLError:
        named = ", ".join(info.cipher_suites)
        raise ConfigError(
            f"--cipher-suites: OpenSSL knows none of {named}; name newer ones"
        ) from None


def _digest(tls: ssl.SSLObject) -> bytes:
    return sha256(tls.getpeercert(binary_form=True) or b"").digest()


def _read_chain(tls: ssl.SSLObject) -> _Chain:
    """Read what the other side has shown in a full handshake."""
    own = tls.getpeercert(binary_form=True) or b""

    def parse(method: str) -> list[x509.Certificate]:
        side: Any = tls
        if hasattr(side, method):  # from Python 3.13 on
            chain = getattr(side, method)()
        else:
            chain = [cert.public_bytes(_DER) for cert in getattr(side._sslobj, method)() or ()]
        return [x509.load_der_x509_certificate(cert) for cert in (own, *chain)]

    return _Chain(
        tuple(cert.serial_number for cert in parse("get_unverified_chain")),
        min(cert.not_valid_after_utc for cert in parse("get_verified_chain")),
    )


_DER: Final = 2
"""The standard library's own number for this form."""
