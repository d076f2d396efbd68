"""HTTP/1.1 connections to a member's client port, for `/metrics` and other non-gRPC paths."""

import ssl
from contextlib import suppress
from http.client import HTTPS_PORT, HTTPConnection
from typing import Any

from kvorum.client.calls.endpoint import TlsUse, parse_endpoint
from kvorum.client.calls.tls import ClientTls, TlsOptions
from kvorum.network.dialing import dial_blocking
from kvorum.tls.blocking import RECORD_BYTES_MAX, TlsSocket


def http_connection(
    endpoint: str, tls: TlsOptions | None, *, verify: bool, timeout_s: float
) -> HTTPConnection:
    """Return an HTTP connection that uses TLS whenever and however a gRPC client with `tls` would.

    Args:
        endpoint: As the user wrote it. Unix sockets are not supported.
        tls: If None, only `https` endpoints use TLS.
        verify: Whether to verify the server's certificate.
        timeout_s: Applies to connecting and to each read and write.
    """
    parsed = parse_endpoint(endpoint)
    if parsed.tls is TlsUse.ALWAYS or (parsed.tls is TlsUse.IF_CONFIGURED and tls is not None):
        contexts = ClientTls(tls or TlsOptions(), verify=verify, protocol="http/1.1")
        return SecureConnection(parsed.address, timeout_s, contexts)
    return PlainConnection(parsed.address, timeout=timeout_s)


class PlainConnection(HTTPConnection):
    """An HTTP connection through Kvorum's dialer."""

    def __init__(self, host: str, **options: Any) -> None:
        super().__init__(host, **options)
        self._create_connection = dial_blocking


class SecureConnection(PlainConnection):
    """An HTTPS connection.

    Attributes:
        certificate: What the server last presented, as DER, even if the handshake failed.
    """

    default_port = HTTPS_PORT

    def __init__(self, address: str, timeout_s: float, tls: ClientTls) -> None:
        super().__init__(address, timeout=timeout_s)
        self._tls = tls
        self.certificate = b""

    def connect(self) -> None:
        with suppress(ssl.SSLCertVerificationError):  # Go accepts some that OpenSSL rejects
            self._connect(self._tls.context)
            return
        self._connect(self._tls.go_context)

    def _connect(self, context: ssl.SSLContext) -> None:
        session = _Session(context, self.host)
        super().connect()
        try:
            self.sock = TlsSocket(self.sock, session)
        except BaseException:
            self.sock.close()  # `close` would also forget the request that is being sent
            self.sock = None
            raise
        finally:
            self.certificate = b"".join(session.inner.chain[:1])


class _Session:
    """An `ssl` session in memory, for `TlsSocket`."""

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.inner: Any = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)

    def handshake(self, data: bytes) -> bool:
        """Take bytes from the server, and return whether the handshake is complete."""
        self._incoming.write(data)
        with suppress(ssl.SSLWantReadError):
            self.inner.do_handshake()
            return True
        return False

    def take_output(self) -> bytes:
        return self._outgoing.read()

    def encrypt(self, data: bytes) -> bytes:
        self.inner.write(data)
        return self.take_output()

    def decrypt(self, data: bytes) -> tuple[bytes, bool]:
        """Return the plain text, and whether the server has closed the TLS session."""
        self._incoming.write(data)
        chunks = []
        with suppress(ssl.SSLWantReadError):
            while chunk := self.inner.read(RECORD_BYTES_MAX):
                chunks.append(chunk)
            return b"".join(chunks), True
        return b"".join(chunks), False
