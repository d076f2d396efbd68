"""Verifies remote certificate chains, and caches the results while they are valid."""

from collections.abc import Sequence
from datetime import UTC, datetime
from hashlib import sha256
from threading import Lock
from typing import Final, NamedTuple

from kvorum.tls.alerts import Alert, RejectedError
from kvorum.tls.der import Outline
from kvorum.tls.names import PeerIdentity
from kvorum.tls.serials import Revoked
from kvorum.tls.signatures import check_sent_keys
from kvorum.tls.trust import Trust, decoded

MAX_REMEMBERED_CHAINS: Final = 65_536
"""A client whose chain has been evicted cannot resume its session."""
MAX_UNUSED_BYTES: Final = 8 * 1024
"""Go rejects a malformed certificate even if it is on no path. Only this much is checked."""


class _Verified(NamedTuple):
    chain_digest: bytes
    holder: PeerIdentity
    valid_from: datetime
    valid_until: datetime


class Verifier:
    """Verifies chains for one extended key usage. Thread-safe."""

    def __init__(self, trust: Trust, usage: str) -> None:
        self._trust = trust
        self._usage = usage
        self._verified: dict[bytes, _Verified] = {}
        """By the digest of the leaf, which is all that a resumed session has. Oldest first."""
        self._uses_until_sweep = 0
        self._lock = Lock()

    def verify(
        self,
        chain: Sequence[bytes],
        *,
        is_resumed: bool,
        has_key: bool = True,
        revoked: Revoked | None = None,
    ) -> PeerIdentity:
        """Return the leaf's identity, with the serial numbers of its chain.

        A resumed session is judged by the last remembered chain of its leaf, which must therefore
        be one that the owner of the leaf was admitted with.

        Args:
            chain: The leaf, then candidate intermediates.
            is_resumed: The session is resumed, so `chain` may be the leaf alone.
            has_key: The remote side has proved that it has the leaf's key.
            revoked: The CRL, for which the caller may reject the chain.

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
        if not has_key or known.holder.serials.find_revoked(revoked or {}) is not None:
            return known.holder  # not remembered, so that no session is resumed with this chain
        with self._lock:
            self._verified.pop(leaf_digest, None)
            self._verified[leaf_digest] = known
            if len(self._verified) > MAX_REMEMBERED_CHAINS:
                del self._verified[next(iter(self._verified))]
            self._forget_expired()
        return known.holder

    def _forget_expired(self) -> None:
        """Sweep the cache once in as many uses as it has entries, at a constant cost per use."""
        self._uses_until_sweep -= 1
        if self._uses_until_sweep <= 0:
            now, entries = datetime.now(UTC), self._verified.items()
            self._verified = {leaf: known for leaf, known in entries if known.valid_until >= now}
            self._uses_until_sweep = len(self._verified)

    def _verify(self, chain: Sequence[bytes], digest: bytes) -> _Verified:
        try:
            certs = list(map(Outline, chain))
            check_sent_keys(certs)
        except ValueError as error:
            raise RejectedError(f"it is malformed: {error}") from None
        path = self._trust.verify(certs, self._usage)
        leaf, used, unused_bytes = path[0], {cert.der for cert in path}, 0
        for cert in certs:
            if cert.der not in used:
                unused_bytes += len(cert.der)
                if unused_bytes <= MAX_UNUSED_BYTES:
                    decoded(cert)  # raises if it is malformed
        return _Verified(
            digest,
            PeerIdentity.of(leaf, self._trust.serials(certs, path)),
            max(cert.valid_from for cert in path),
            min(cert.valid_until for cert in path),
        )
