"""TLS alert records that tell the peer why its certificate was rejected.

Certificates are verified between two handshake steps, because OpenSSL's callback neither shows a
server the whole chain nor can choose the alert. OpenSSL has no call to send an alert, so the record
is built here. It replaces OpenSSL's pending output and is the connection's last record.

Source: RFC 8446, sections 5.2, 6 and 7.1; the texts are those of Go crypto/tls.
"""

from enum import IntEnum
from typing import Final

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from kvorum.tls.names import clipped

_FATAL: Final = 2
_GO_TEXTS: Final = {
    "unknown ca": "unknown certificate authority",
    "certificate expired": "expired certificate",
    "certificate revoked": "revoked certificate",
    "certificate unknown": "unknown certificate",
    "protocol version": "protocol version not supported",
}


class Alert(IntEnum):
    """The certificate alerts, with their wire values."""

    BAD_CERTIFICATE = 42
    REVOKED_CERTIFICATE = 44
    EXPIRED_CERTIFICATE = 45
    UNKNOWN_CA = 48


class RejectedError(PermissionError):
    """The peer's certificate was rejected. The text is safe to log, whatever it quotes."""

    def __init__(self, reason: str, alert: Alert = Alert.BAD_CERTIFICATE) -> None:
        super().__init__(clipped(reason))
        self.alert = alert


def plain_record(alert: Alert) -> bytes:
    """Return an alert for TLS 1.2, before our ChangeCipherSpec."""
    return b"\x15\x03\x03\x00\x02" + bytes((_FATAL, alert))  # type alert, version, length 2


class TrafficKey:
    """Protects the TLS 1.3 records of one direction, from the first under a traffic secret."""

    def __init__(self, cipher_suite: str, secret: bytes) -> None:
        def derive(label: bytes, size: int) -> bytes:
            digest = hashes.SHA384() if cipher_suite.endswith("SHA384") else hashes.SHA256()
            info = bytes((0, size, len(label))) + label + b"\0"  # HkdfLabel, without a context
            return HKDFExpand(digest, size, info).derive(secret)

        key = derive(b"tls13 key", 16 if "AES_128" in cipher_suite else 32)
        self._cipher = AESGCM(key) if "AES" in cipher_suite else ChaCha20Poly1305(key)
        self._iv = int.from_bytes(derive(b"tls13 iv", 12))
        self._records = 0

    def decrypt(self, header: bytes, body: bytes) -> bytes:
        """Return the content of the next record. Raises InvalidTag."""
        content = self._cipher.decrypt((self._iv ^ self._records).to_bytes(12), body, header)
        self._records += 1
        return content

    def alert_record(self, alert: Alert) -> bytes:
        """Return an alert as the first record."""
        header = b"\x17\x03\x03\x00\x13"  # 3 bytes of content and 16 of the tag
        content = bytes((_FATAL, alert, 0x15))  # the true record type, alert, comes last
        return header + self._cipher.encrypt(self._iv.to_bytes(12), content, header)


def failure_text(reason: str) -> str:
    """Translate an OpenSSL reason, using Go's wording for the common ones."""
    if reason == "peer did not return a certificate":
        return "tls: client didn't provide a certificate"
    _, is_alert, name = reason.partition(" alert ")
    return f"remote error: tls: {_GO_TEXTS.get(name, name)}" if is_alert else f"tls: {reason}"
