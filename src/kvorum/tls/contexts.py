"""Server and client TLS contexts that reload their certificates when the files change.

A listener has a `TlsServer`, and a peer dialer a `TlsClient`. Each creates sessions and verifies
the remote certificate during their handshakes.

Source: etcd client/pkg/transport; checked against 3.5.1 and 3.6.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from OpenSSL import SSL

from kvorum.errors import ConfigError
from kvorum.tls.alerts import Alert, RejectedError
from kvorum.tls.blocks import system_certificates
from kvorum.tls.ciphers import CIPHER_SUITES, DEFAULT_CIPHERS
from kvorum.tls.der import KEY_USAGE, Cert
from kvorum.tls.files import check_pair, load_pair, revoked_serials
from kvorum.tls.info import TlsInfo
from kvorum.tls.inspection import Certificate, inspect
from kvorum.tls.names import PeerIdentity
from kvorum.tls.pem import read_chain, read_key
from kvorum.tls.reload import Reloaded
from kvorum.tls.session import Session, defer_verification, prefer_elliptic_curves
from kvorum.tls.trust import CLIENT_AUTH, SERVER_AUTH, Trust
from kvorum.tls.verifier import Verifier

if TYPE_CHECKING:
    from kvorum.logs.logger import Logger

PROTOCOLS: Final = (b"h2", b"http/1.1")
VERSIONS: Final = {"TLS1.2": SSL.TLS1_2_VERSION, "TLS1.3": SSL.TLS1_3_VERSION}
SECURITY_LEVEL: Final = "@SECLEVEL=1"
"""Allows RSA keys of 1024 bits, as Go does, and no SHA-1 signatures."""
_PARTIAL_WRITE: Final = 1
"""SSL_MODE_ENABLE_PARTIAL_WRITE, which pyOpenSSL sets and has no name for."""


class Loaded(NamedTuple):
    """The result of loading the TLS files."""

    context: SSL.Context
    verifier: Verifier | None
    """None if the remote certificate is not required or not verified."""
    certificates: tuple[Certificate, ...]
    """Our own certificate and those of the CAs."""


class _Side:
    """The reloading and verification shared by `TlsServer` and `TlsClient`."""

    def __init__(
        self,
        info: TlsInfo,
        files: tuple[str, ...],
        load: Callable[[TlsInfo], Loaded],
        log: Logger,
    ) -> None:
        self.info = info
        self._loaded = Reloaded(files, partial(load, info), log)
        self._revoked: Reloaded[dict[int, datetime]] | None = None
        if info.crl_file:
            self._revoked = Reloaded([info.crl_file], partial(revoked_serials, info.crl_file), log)

    def certificates(self) -> tuple[Certificate, ...]:
        """Return the certificates in use."""
        return self._loaded.now().certificates

    def _admit(
        self, verifier: Verifier | None, host: str | None, chain: Sequence[bytes], is_resumed: bool
    ) -> PeerIdentity:
        """Verify the remote certificate and return its identity. A client passes the `host`.

        Raises:
            RejectedError
        """
        holder, info = PeerIdentity(), self.info
        serials: Sequence[int] = ()
        if verifier is not None:
            try:
                holder, serials = verifier.verify(chain, is_resumed=is_resumed)
                if host is not None:
                    holder.check_host(host)
            except PermissionError as error:
                alert = error.alert if isinstance(error, RejectedError) else Alert.BAD_CERTIFICATE
                text = f"tls: failed to verify certificate: x509: {error}"
                raise RejectedError(text, alert) from None
        is_allowed = (not info.allowed_cns or holder.common_name in info.allowed_cns) and (
            not info.allowed_hostnames or any(map(holder.is_called, info.allowed_hostnames))
        )
        if not is_allowed:
            raise RejectedError("client certificate authentication failed")
        revoked = self._revoked.now() if self._revoked else {}
        for serial in serials:
            if serial in revoked:
                text = f"transport: certificate serial {serial:x} revoked"
                raise RejectedError(text, Alert.REVOKED_CERTIFICATE)
        return holder


class TlsServer(_Side):
    """The TLS context of a listener.

    Args:
        info: The files and settings.
        log: Receives reload messages.

    Raises:
        ConfigError: A file is unusable.
    """

    def __init__(self, info: TlsInfo, log: Logger) -> None:
        files = (info.cert_file, info.key_file, info.trusted_ca_file)
        super().__init__(info, files, _load_server, log)

    def session(self) -> Session:
        """Return a session for an accepted connection."""
        context, verifier, _ = self._loaded.now()
        return Session(context, partial(self._admit, verifier, None) if verifier else None)


class TlsClient(_Side):
    """The TLS context for dialing peers.

    Raises:
        ConfigError: A file is unusable.
    """

    def __init__(self, info: TlsInfo, log: Logger) -> None:
        files = (*info.own_client_pair, info.trusted_ca_file)
        super().__init__(info, files, _load_client, log)

    def session(self, host: str) -> Session:
        """Return the session for a connection to `host`."""
        context, verifier, _ = self._loaded.now()
        name = self.info.server_name or host
        return Session(context, partial(self._admit, verifier, name), name)


def _load_server(info: TlsInfo) -> Loaded:
    trust, cas = load_trust(info.trusted_ca_file) if info.wants_certificate else (None, [])
    own = check_pair(info.cert_file, info.key_file, trust=_common_trust(info, trust))
    if info.client_cert_file or info.client_key_file:
        check_pair(info.client_cert_file, info.client_key_file, is_server=False)
    if info.max_version == "TLS1.2":
        _check_signs_tls12(info)
    context = _new_context(info)
    load_pair(context, info.cert_file, info.key_file, trust if cas else None)
    prefer_elliptic_curves(context)
    context.set_alpn_select_callback(_select_protocol)
    context.set_session_id(b"etcd")  # without it, OpenSSL fails clients that resume
    if trust is not None:
        defer_verification(context, is_server=True)
    return Loaded(context, Verifier(trust, CLIENT_AUTH) if trust else None, (own, *cas))


def _load_client(info: TlsInfo) -> Loaded:
    trust, found = (None, []) if info.is_self_signed else load_trust(info.trusted_ca_file)
    context = _new_context(info)
    cert_file, key_file = info.own_client_pair
    if cert_file:
        own = check_pair(cert_file, key_file, trust=_common_trust(info, trust), is_server=False)
        load_pair(context, cert_file, key_file, trust if found else None)
        found.insert(0, own)
    defer_verification(context, is_server=False)
    return Loaded(context, Verifier(trust, SERVER_AUTH) if trust else None, tuple(found))


def load_trust(ca_file: str) -> tuple[Trust, list[Certificate]]:
    """Return the trust store and the details of the CAs in a file, or the system's CAs."""
    if not ca_file:
        return Trust(map(Cert, system_certificates())), []
    cas = read_chain(ca_file, any_label=True)
    return Trust(cas), [inspect(ca_file, [ca], None) for ca in cas]


def _common_trust(info: TlsInfo, trust: Trust | None) -> Trust | None:
    return trust if info.has_common_ca and info.trusted_ca_file else None


def _check_signs_tls12(info: TlsInfo) -> None:
    """Reject an ECDSA key without digitalSignature: unlike Go, OpenSSL has no suite for it."""
    usage = read_chain(info.cert_file)[0].extensions.get(KEY_USAGE)
    is_ecdsa = isinstance(read_key(Path(info.key_file)), EllipticCurvePrivateKey)
    if is_ecdsa and usage and usage.value[3:4] < b"\x80":
        raise ConfigError(
            f"{info.cert_file}: its keyUsage lacks digitalSignature, which an ECDSA key needs in "
            "TLS 1.2: issue it with that usage, or remove --tls-max-version"
        )


def _select_protocol(_: SSL.Connection, offered: list[bytes]) -> Any:
    return next((name for name in PROTOCOLS if name in offered), SSL.NO_OVERLAPPING_PROTOCOLS)


def _new_context(info: TlsInfo) -> SSL.Context:
    context = SSL.Context(SSL.TLS_METHOD)
    context.set_options(SSL.OP_NO_RENEGOTIATION | SSL.OP_NO_COMPRESSION)
    context.set_mode(SSL.MODE_RELEASE_BUFFERS)
    context.clear_mode(_PARTIAL_WRITE)
    context.set_min_proto_version(VERSIONS[info.min_version or "TLS1.2"])
    if info.max_version:
        context.set_max_proto_version(VERSIONS[info.max_version])
    ciphers = ":".join(filter(None, map(CIPHER_SUITES.__getitem__, info.cipher_suites)))
    if info.cipher_suites and not ciphers:
        context.set_min_proto_version(SSL.TLS1_3_VERSION)
    try:
        context.set_cipher_list(f"{ciphers or DEFAULT_CIPHERS}:{SECURITY_LEVEL}".encode())
    except SSL.Error:
        named = ", ".join(info.cipher_suites)
        raise ConfigError(
            f"--cipher-suites: OpenSSL supports none of {named}; choose newer ones"
        ) from None
    return context
