"""Verifies remote certificate chains, and caches the results while they are valid."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from hashlib import sha256
from threading import Lock
from typing import Final, NamedTuple

from kvorum.tls.alerts import Alert, RejectedError
from kvorum.tls.der import Cert
from kvorum.tls.names import PeerIdentity, canonical_address
from kvorum.tls.trust import Trust

MAX_REMEMBERED_CHAINS: Final = 65_536
"""A client whose chain has been evicted cannot resume its session."""


class _Verified(NamedTuple):
    chain_digest: bytes
    holder: PeerIdentity
    serials: tuple[int, ...]
    valid_from: datetime
    valid_until: datetime


class Verifier:
    """Verifies chains for one extended key usage. Thread-safe."""

    def __init__(self, trust: Trust, usage: str) -> None:
        self._trust = trust
        self._usage = usage
        self._verified: dict[bytes, _Verified] = {}
        """By the digest of the leaf, which is all that a resumed session has. Oldest first."""
        self._lock = Lock()

    def verify(
        self, chain: Sequence[bytes], *, is_resumed: bool
    ) -> tuple[PeerIdentity, tuple[int, ...]]:
        """Return the leaf's identity and the serial numbers of all certificates in `chain`.

        Raises:
            RejectedError
        """
        if not chain:
            raise RejectedError("there is no certificate")
        leaf_digest, digest = sha256(chain[0]).digest(), sha256(b"".join(chain)).digest()
        known = self._verified.get(leaf_digest)
        is_current = known and known.valid_from <= datetime.now(UTC) <= known.valid_until
        if is_resumed and not known:
            raise RejectedError("the session is too old to be resumed")
        if is_resumed and not is_current:
            text = "the certificate of a resumed session has expired"
            raise RejectedError(text, Alert.EXPIRED_CERTIFICATE)
        if not (known and is_current and (is_resumed or known.chain_digest == digest)):
            known = self._verify(chain, digest)
        with self._lock:
            self._verified.pop(leaf_digest, None)
            self._verified[leaf_digest] = known
            if len(self._verified) > MAX_REMEMBERED_CHAINS:
                del self._verified[next(iter(self._verified))]
        return known.holder, known.serials

    def _verify(self, chain: Sequence[bytes], digest: bytes) -> _Verified:
        try:
            certs = list(map(Cert, chain))
        except ValueError as error:
            raise RejectedError(f"it is malformed: {error}") from None
        path, leaf = self._trust.verify(certs, self._usage), certs[0]
        return _Verified(
            digest,
            PeerIdentity(
                leaf.common_name, leaf.dns_names, tuple(map(canonical_address, leaf.addresses))
            ),
            tuple(cert.serial for cert in certs),
            max(cert.valid_from for cert in path),
            min(cert.valid_until for cert in path),
        )
