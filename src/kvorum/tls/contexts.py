"""What the two ends of a connection speak TLS with, always as the files are now.

Nobody else opens a certificate. A listener has a `TlsServer`, whoever connects to other members a
`TlsClient`. It gives the context of the next handshake, and says afterwards whether the other side
may stay.

Source: etcd client/pkg/transport; checked against 3.5.1 and 3.6.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from datetime import datetime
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


class Loaded(NamedTuple):
    """What the files have become."""

    context: ssl.SSLContext
    certificates: tuple[Certificate, ...]
    """Our own, and those of the CAs."""


class _Side:
    """What both sides have.

    The handshake checks with the CAs who is at the other end, and `admit` with the other rules.
    """

    def __init__(self, info: TlsInfo, loaded: Reloaded[Loaded], log: Logger) -> None:
        self.info = info
        self._loaded = loaded
        self._revoked: Reloaded[dict[int, datetime]] | None = None
        if info.crl_file:
            serials = Reloaded([info.crl_file], lambda: revoked_serials(info.crl_file), log)
            self._revoked = serials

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
            for serial in _serials(tls):
                if serial in revoked:
                    raise PermissionError(f"transport: certificate serial {serial:x} revoked")
        return holder


class TlsServer(_Side):
    """What a listener speaks TLS with.

    Raises (when it is made):
        ConfigError: a file cannot be used.
    """

    def __init__(self, info: TlsInfo, log: Logger) -> None:
        files = (info.cert_file, info.key_file, info.trusted_ca_file)
        super().__init__(info, Reloaded(files, lambda: _load_server(info), log), log)


class TlsClient(_Side):
    """What this member connects to others with.

    Raises (when it is made):
        ConfigError: a file cannot be used.
    """

    def __init__(self, info: TlsInfo, log: Logger) -> None:
        files = (*info.own_client_pair, info.trusted_ca_file)
        super().__init__(info, Reloaded(files, lambda: _load_client(info), log), log)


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
    context.num_tickets = 0  # whoever comes again shows the certificate again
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


def _serials(tls: ssl.SSLObject) -> Iterator[int]:
    """Serial numbers of the certificates that the other side has shown, its own first."""
    side: Any = tls
    if hasattr(side, "get_unverified_chain"):  # from Python 3.13 on
        chain = side.get_unverified_chain()
    else:
        # None when a client of TLS 1.2 goes on with a session: it has shown nothing again.
        chain = [one.public_bytes(_DER) for one in side._sslobj.get_unverified_chain() or ()]
    for certificate in (tls.getpeercert(binary_form=True), *chain):
        assert certificate is not None
        yield x509.load_der_x509_certificate(certificate).serial_number


_DER: Final = 2
"""The standard library's own number for this form."""
