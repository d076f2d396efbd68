"""Certificate path building, with Go's rules.

Every CA with the issuer's name is tried, and one valid path is enough. Unlike in Go, the signatures
are verified from the trusted side, so untrusted keys are never used, and their extensions never
decoded. OpenSSL validates each path (`standins`).

Source: Go crypto/x509 (verify.go); compared with etcd 3.6 in tests/interop/test_tls_verdicts.py.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from itertools import count
from typing import Final

from OpenSSL.SSL import X509VerificationCodes

from kvorum.tls.alerts import Alert, RejectedError
from kvorum.tls.der import ALT_NAMES, Cert, Outline, name_text, quoted_name
from kvorum.tls.serials import Serials
from kvorum.tls.signatures import (
    algorithm_problem,
    check_cost,
    check_sent_keys,
    has_signed,
    public_key,
)
from kvorum.tls.standins import InvalidPathError, validate

SERVER_AUTH: Final = "1.3.6.1.5.5.7.3.1"
CLIENT_AUTH: Final = "1.3.6.1.5.5.7.3.2"
ANY_USAGE: Final = "2.5.29.37.0"
MAX_SIGNATURE_CHECKS: Final = 100
"""Per chain, as in Go: an unauthenticated client can send many CAs with the same name."""
MAX_FAILED_COST: Final = 25
"""The `check_cost` of the wrong signatures in a chain, which anybody can make."""
UNCHARGED_CERTIFICATES: Final = 3
"""The first of a chain are exempt from that limit: any number of trusted CAs may share a name."""


class Trust:
    """A set of trusted certificates. Each may be a root, an intermediate CA or a leaf."""

    def __init__(self, cas: Iterable[Cert]) -> None:
        self._by_name: dict[bytes, list[Cert]] = {}
        for ca in cas:
            self._by_name.setdefault(ca.subject, []).append(ca)
        self._names = frozenset(self._by_name)

    def __contains__(self, cert: Outline) -> bool:
        return any(ca.der == cert.der for ca in self._by_name.get(cert.subject, ()))

    def issuers(self, cert: Cert) -> list[Cert]:
        """Return the trusted CAs that signed `cert`: several if one was renewed with its key."""
        return [ca for ca in self._by_name.get(cert.issuer, ()) if has_signed(ca, cert)]

    def serials(self, sent: Sequence[Outline], path: Sequence[Cert]) -> Serials:
        """Return what a CRL can revoke: all that was sent, and the intermediate CAs above the leaf.

        A path ends at the first trusted CA, so those above that are looked up here. Of a CA that
        was reissued with its key, the latest certificate counts. A root counts only if it was sent:
        it often shares the number 1 with its first leaf.
        """
        *below, top = path
        reissues = [
            ca for ca in self._by_name.get(top.subject, ()) if ca.public_key == top.public_key
        ]
        cas = reissues or [top]
        while cas := [ca for ca in cas if ca.subject != ca.issuer and ca not in below]:
            below.append(max(cas, key=lambda ca: (ca.valid_from, ca.valid_until)))
            cas = self.issuers(below[-1])
        certs = dict.fromkeys((cert.serial, cert.issuer) for cert in (*sent, *below))
        return Serials(tuple(certs), tuple(cert.issuer for cert in (*path, *below)), self._names)

    def verify(self, chain: Sequence[Outline], usage: str = ANY_USAGE) -> list[Cert]:
        """Return a valid path from the first certificate of `chain` to a trust anchor.

        Args:
            chain: The leaf, then candidate intermediates in any order.
            usage: The extended key usage that the whole path must allow.

        Raises:
            RejectedError: There is no valid path.
        """
        now = datetime.now(UTC)
        if problem := time_problem(chain[0], "it", now):
            raise RejectedError(problem, Alert.EXPIRED_CERTIFICATE)
        return self.find_path(chain, usage, now)

    def find_path(self, chain: Sequence[Outline], usage: str, now: datetime) -> list[Cert]:
        """Like `verify`, but an expired leaf does not hide that its CA is unknown."""
        search, rejection = _Search(chain), None
        for path in [[decoded(chain[0])]] if chain[0] in self else search.paths(self._by_name):
            problem = _rejection(path, usage, now)
            if problem is None:
                return path
            if rejection is None or rejection.alert is Alert.EXPIRED_CERTIFICATE:
                rejection = problem  # an expired CA that has been renewed is not the cause
        rejection = rejection or search.rejection
        raise rejection or RejectedError(self._unknown_issuer(chain), Alert.UNKNOWN_CA)

    def _unknown_issuer(self, chain: Sequence[Outline]) -> str:
        subjects = {ca.subject for ca in chain[1:] if ca.subject != ca.issuer}
        top = next((cert for cert in chain if cert.issuer not in subjects), chain[0])
        issuer = quoted_name(top.issuer)
        if problem := algorithm_problem(chain[0]) or algorithm_problem(top):
            return problem
        if issuer in map(quoted_name, self._by_name):
            return f"it was signed by a different CA that is also named {issuer}"
        names = [name_text(name) for name in self._by_name]
        known = ", ".join([*names[:5], "..."] if names[5:] else names) or "none"
        return f"it was signed by {issuer}, which is not trusted (trusted: {known})"


class _Search:
    """Finds the paths of valid signatures from the trust anchors to the leaf of one chain."""

    def __init__(self, chain: Sequence[Outline]) -> None:
        self._leaf = chain[0]
        self._uncharged = chain[:UNCHARGED_CERTIFICATES]
        self._by_issuer = _ancestors_by_issuer(chain)
        self._signers: dict[bytes, list[Cert]] = {}
        """For each certificate that descends from an anchor, the CAs that signed it."""
        self._anchors: set[Cert] = set()
        self._checks = self._failed_cost = 0
        self.rejection: RejectedError | None = None
        """Why a certificate that descends from an anchor may not sign others."""

    def paths(self, anchors: Mapping[bytes, Sequence[Cert]]) -> Iterator[list[Cert]]:
        """Yield the paths, leaf first. `anchors` are by subject."""
        for issuer in self._by_issuer:
            for anchor in anchors.get(issuer, ()):
                self._anchors.add(anchor)
                self._descend(anchor)
        if self._leaf.der in self._signers:
            yield from self._extend([decoded(self._leaf)], count(1))

    def _descend(self, ca: Cert) -> None:
        """Record `ca` as a signer of what it has signed, and go on from each new intermediate."""
        for cert in self._by_issuer.get(ca.subject, ()):
            if cert.der == ca.der or not self._has_signed(ca, cert):
                continue
            signers = self._signers.setdefault(cert.der, [])
            signers.append(ca)
            if len(signers) == 1 and cert is not self._leaf:
                intermediate = decoded(cert)
                if problem := _signer_problem(intermediate):
                    self.rejection = RejectedError(f"the CA {quoted_name(cert.subject)} {problem}")
                else:
                    self._descend(intermediate)

    def _has_signed(self, ca: Cert, cert: Outline) -> bool:
        """Check a signature. Once a limit on the work is reached, the answer is False."""
        is_charged = cert not in self._uncharged
        # Twice Go's limit, since CAs that are not on the way up from the leaf are checked too.
        if self._checks == 2 * MAX_SIGNATURE_CHECKS or (
            is_charged and self._failed_cost >= MAX_FAILED_COST
        ):
            return False
        self._checks += 1
        is_signed = has_signed(ca, cert)
        if is_charged and not is_signed:
            self._failed_cost += check_cost(ca)
        return is_signed

    def _extend(self, path: list[Cert], steps: Iterator[int]) -> Iterator[list[Cert]]:
        """Yield each continuation of `path` to an anchor. `steps` counts the whole search."""
        seen = set(map(_identity, path))
        for ca in sorted(self._signers[path[-1].der], key=lambda ca: ca not in self._anchors):
            if next(steps) > MAX_SIGNATURE_CHECKS:
                return
            if _identity(ca) not in seen:
                longer = [*path, ca]
                yield from [longer] if ca in self._anchors else self._extend(longer, steps)


def _ancestors_by_issuer(chain: Sequence[Outline]) -> dict[bytes, list[Outline]]:
    """Return the leaf and the certificates that its issuer's name leads to, each once."""
    by_subject: dict[bytes, list[Outline]] = {}
    for cert in {cert.der: cert for cert in chain[1:] if cert.der != chain[0].der}.values():
        by_subject.setdefault(cert.subject, []).append(cert)
    by_issuer: dict[bytes, list[Outline]] = {}
    pending = deque(chain[:1])
    while pending:
        cert = pending.popleft()
        by_issuer.setdefault(cert.issuer, []).append(cert)
        pending += by_subject.pop(cert.issuer, ())
    return by_issuer


def _signer_problem(intermediate: Cert) -> str:
    """Return why a certificate may not sign others, or "" if it may."""
    if not intermediate.is_ca:
        return "is invalid: invalid CA certificate"
    try:
        check_sent_keys([intermediate])
    except ValueError as error:
        return f"is invalid: {error}"
    return ""


def decoded(cert: Outline) -> Cert:
    """Return a certificate with its names and extensions. Raises RejectedError."""
    try:
        return cert if isinstance(cert, Cert) else Cert(cert.der)
    except ValueError as error:
        raise RejectedError(f"it is malformed: {error}") from None


def allows(cert: Cert, usage: str) -> bool:
    """Return whether the extended key usage of `cert` allows `usage`."""
    usages = cert.extended_usages
    return not usages or usage in usages or ANY_USAGE in (usage, *usages)


def time_problem(cert: Outline, subject: str, now: datetime) -> str:
    """Return why `cert`, called `subject`, is not valid at `now`; empty if it is."""
    if now > cert.valid_until:
        return f"{subject} expired on {cert.valid_until:%F %T} UTC"
    if now < cert.valid_from:
        return f"{subject} is not valid before {cert.valid_from:%F %T} UTC"
    return ""


def _rejection(path: list[Cert], usage: str, now: datetime) -> RejectedError | None:
    """Return why a path of valid signatures, leaf first, is rejected; None if it is valid."""

    def called(cert: Cert) -> str:
        return "it" if cert is path[0] else f"the CA {quoted_name(cert.subject)}"

    try:
        public_key(path[0], signs_handshakes=not path[0].is_ca)
    except ValueError as error:
        return RejectedError(str(error))
    try:
        validate(path, now)
    except InvalidPathError as error:
        if problem := time_problem(error.cert, called(error.cert), now):
            return RejectedError(problem, Alert.EXPIRED_CERTIFICATE)
        if error.code == X509VerificationCodes.ERR_NO_EXPLICIT_POLICY:
            return RejectedError(
                "its chain has policyConstraints with requireExplicitPolicy, which is not "
                "supported: add the CA that has it to the trusted CAs, or issue that without it"
            )
        return RejectedError(f"{called(error.cert)} is invalid: {error}")
    for cert in path:
        if not allows(cert, usage):
            wanted = "serverAuth" if usage == SERVER_AUTH else "clientAuth"
            return RejectedError(f"{called(cert)} has an extendedKeyUsage without {wanted}")
    return None


def _identity(cert: Cert) -> tuple[bytes, bytes, bytes]:
    """Return the identity that Go allows only once in a path."""
    names = cert.extensions.get(ALT_NAMES)
    return cert.subject, cert.public_key, names.value if names else b""
