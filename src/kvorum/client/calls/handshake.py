"""An `ssl.SSLContext` whose sessions verify the server before they answer it.

`ssl` has no verification callback. But a session in memory only writes to a buffer, so the client's
certificate is still there when the server's chain is known, and a rejection discards it.
"""

import ssl
from collections.abc import Callable, Sequence
lazy from typing import Any

VerifyChain = Callable[[Sequence[bytes], str], None]
"""Raises PermissionError unless it accepts a chain, as DER, for a host."""


class VerifyingContext(ssl.SSLContext):
    """A client context. `verify_chain` applies to `wrap_bio`, which event loops use too."""

    verify_chain: VerifyChain | None = None
    rejection_hint = ""
    """Appended to the reason for which a certificate is rejected."""

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: Any = None,
        session: ssl.SSLSession | None = None,
    ) -> Any:
        name = server_hostname.partition("%")[0].rstrip(".")  # Go rejects an SNI with a final dot
        inner = super().wrap_bio(incoming, outgoing, server_side, name, session)
        return VerifyingSession(inner, outgoing, self.verify_chain, server_hostname)


class VerifyingSession:
    """Stands in for an `ssl.SSLObject`.

    Attributes:
        chain: The server's certificates, once they were verified.
    """

    def __init__(
        self,
        inner: ssl.SSLObject,
        outgoing: ssl.MemoryBIO,
        verify_chain: VerifyChain | None,
        host: str,
    ) -> None:
        self._inner, self._outgoing, self._verify_chain, self._host = (
            inner,
            outgoing,
            verify_chain,
            host,
        )
        self.read, self.write = inner.read, inner.write
        self.chain: list[bytes] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def do_handshake(self) -> None:
        try:
            self._handshake()
        except ssl.SSLCertVerificationError as error:
            error.verify_message += getattr(self._inner.context, "rejection_hint", "")
            raise

    def _handshake(self) -> None:
        try:
            self._inner.do_handshake()
        except ssl.SSLCertVerificationError:
            raise
        except ssl.SSLError:
            # In TLS 1.2 our certificate precedes the server's last message, or its garbage.
            if self._outgoing.pending and not self.chain and (chain := self._read_chain()):
                self._accept(chain)
            raise
        if self._verify_chain is not None or not self.chain:  # not accepted in an earlier step
            self._accept(self._read_chain())

    def _accept(self, chain: list[bytes]) -> None:
        self.chain = chain
        try:
            if self._verify_chain is not None:
                self._verify_chain(chain, self._host)
        except BaseException as error:
            self._outgoing.read()  # discards what we would have sent, such as our certificate
            if not isinstance(error, PermissionError):
                raise
            rejection = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, f"x509: {error}")
            rejection.verify_code, rejection.verify_message = 0, str(error)
            raise rejection from None
        self._verify_chain = None  # accepted, so later steps do not verify it again

    def _read_chain(self) -> list[bytes]:
        """Return the path that OpenSSL has verified, or without verification what was sent."""
        if self._inner.context.verify_mode == ssl.CERT_NONE:
            return self._inner.get_unverified_chain()
        return self._inner.get_verified_chain()
