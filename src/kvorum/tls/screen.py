"""Limits on a handshake, enforced before OpenSSL reads it.

OpenSSL decodes the key of every certificate that it receives, and verifies with some, before it
calls us. A hostile chain makes that take seconds. So the records are read here first, and in
TLS 1.3 decrypted with the secret from OpenSSL's key log. Nothing is accepted here: that is decided
on the chain that OpenSSL has read.

Source: RFC 8446, sections 4.4.2 and 5; RFC 5246, section 7.4.2; Go crypto/tls.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from cryptography.exceptions import InvalidTag

from kvorum.tls.alerts import RejectedError, TrafficKey
from kvorum.tls.der import Outline
from kvorum.tls.signatures import check_sent_keys

MAX_RECORDS: Final = 2048
MAX_MESSAGE_BYTES: Final = 64 * 1024
"""As in Go."""
MAX_CHAIN_BYTES: Final = 100 * 1024
"""OpenSSL's limit. Go's is 256 KiB."""
MAX_CERTIFICATES: Final = 128
"""Go has no limit, but follows no path of more than 101."""
SMALL_CHAIN_BYTES: Final = 4 * 1024
"""A longer chain must be valid before OpenSSL gets it, at the price of verifying it twice."""

_CHANGE_CIPHER_SPEC, _HANDSHAKE, _ENCRYPTED = 20, 22, 23
_CERTIFICATE, _FINISHED = 11, 20
_RECORD_HEAD, _MESSAGE_HEAD = 5, 4


class Screen:
    """Reads what the remote side sends, up to its certificates.

    Args:
        verify: Raises RejectedError for an invalid chain.

    Attributes:
        chain: The certificates, once they are within the limits.
    """

    __slots__ = ("_is_done", "_key", "_messages", "_partial", "_records", "_verify", "chain")

    def __init__(self, verify: Callable[[Sequence[bytes]], object] | None) -> None:
        self._verify = verify
        self.chain: list[bytes] = []
        self._partial = b""
        """The start of a record. OpenSSL has it too, and waits for the rest."""
        self._messages = bytearray()
        self._records = 0
        self._key: TrafficKey | None = None
        self._is_done = False

    def parts(
        self, data: bytes, is_tls12: Callable[[], bool], remote_key: Callable[[], TrafficKey | None]
    ) -> Iterator[bytes]:
        """Yield `data` in parts, each of which OpenSSL must process before the next is taken.

        Raises:
            RejectedError: A limit is exceeded.
        """
        # `start` is the offset of the next record, and OpenSSL already has `data[:given]`. A
        # record begins with its type (1 byte), its version (2) and the length of its body (2).
        start, given, data = 0, len(self._partial), self._partial + data
        while not self._is_done:
            body = start + _RECORD_HEAD
            end = body + int.from_bytes(data[body - 2 : body])
            if end > len(data):
                break
            self._count()
            kind = data[start]
            if kind in {_CHANGE_CIPHER_SPEC, _ENCRYPTED} and self._key is None:
                if given < start:  # the version and the key follow from the earlier records
                    yield data[given:start]
                    given = start
                self._is_done, self._key = is_tls12(), remote_key()
            if kind == _HANDSHAKE:
                self._read(data[body:end], is_tls13=False)
            elif kind == _ENCRYPTED and self._key is not None:
                self._decrypt(self._key, data[start:body], data[body:end])
            start = end
        self._partial = b"" if self._is_done else data[start:]
        yield data[given:]

    def _decrypt(self, key: TrafficKey, header: bytes, body: bytes) -> None:
        try:
            content = key.decrypt(header, body).rstrip(b"\0")
        except InvalidTag:
            return  # early data, which OpenSSL skips too, or the end of the handshake
        if content and content[-1] == _HANDSHAKE:
            self._read(content[:-1], is_tls13=True)

    def _read(self, fragment: bytes, *, is_tls13: bool) -> None:
        messages = self._messages
        messages += fragment
        while len(messages) >= _MESSAGE_HEAD and not self._is_done:
            kind, size = messages[0], int.from_bytes(messages[1:_MESSAGE_HEAD])
            limit = MAX_CHAIN_BYTES if kind == _CERTIFICATE else MAX_MESSAGE_BYTES
            if size > limit:
                raise RejectedError(
                    f"tls: handshake message of length {size} bytes exceeds maximum of "
                    f"{limit} bytes"
                )
            end = _MESSAGE_HEAD + size
            if end > len(messages):
                return
            if kind == _CERTIFICATE:
                self.chain = _read_chain(bytes(messages[_MESSAGE_HEAD:end]), is_tls13=is_tls13)
                if size > SMALL_CHAIN_BYTES and self._verify is not None:
                    self._verify(self.chain)
            self._is_done = kind in {_CERTIFICATE, _FINISHED}
            self._count()  # a record may hold thousands of empty messages
            del messages[:end]

    def _count(self) -> None:
        self._records += 1
        if self._records > MAX_RECORDS:
            raise RejectedError(f"tls: the handshake has more than {MAX_RECORDS} records")


def _read_chain(message: bytes, *, is_tls13: bool) -> list[bytes]:
    """Return the certificates of a Certificate message, after checking their keys.

    The list and each certificate follow a 3-byte length. TLS 1.3 adds a context before the list,
    with a 1-byte length, and extensions after each certificate, with a 2-byte length.
    """
    chain: list[bytes] = []
    start = 3 + (1 + int.from_bytes(message[:1]) if is_tls13 else 0)
    while start < len(message):
        if len(chain) == MAX_CERTIFICATES:
            raise RejectedError(f"tls: the chain has more than {MAX_CERTIFICATES} certificates")
        end = start + 3 + int.from_bytes(message[start : start + 3])
        chain.append(message[start + 3 : end])
        start = end + (2 + int.from_bytes(message[end : end + 2]) if is_tls13 else 0)
    try:
        check_sent_keys(list(map(Outline, chain)))
    except ValueError as error:
        raise RejectedError(f"tls: failed to parse certificate: {error}") from None
    return chain
