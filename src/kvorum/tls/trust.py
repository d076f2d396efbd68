"""Certificate path building, with Go's rules.

Every CA with the issuer's name is tried, and one valid path is enough. `signatures` verifies the
signatures, and OpenSSL validates each path (`standins`).

Source: Go crypto/x509 (verify.go); compared with etcd 3.6 in tests/interop/test_tls_verdicts.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from itertools import count
from typing import Final

from OpenSSL.SSL import X509VerificationCodes

from kvorum.tls.alerts import Alert, RejectedError
from kvorum.tls.der import ALT_NAMES, Cert, name_text
from kvorum.tls.signatures import algorithm_problem, has_signed, public_key
from kvorum.tls.standins import InvalidPathError, validate

SERVER_AUTH: Final = "1.3.6.1.5.5.7.3.1"
CLIENT_AUTH: Final = "1.3.6.1.5.5.7.3.2"
ANY_USAGE: Final = "2.5.29.37.0"
MAX_SIGNATURE_CHECKS: Final = 100
"""Per chain, as in Go: an unauthenticated client can send many CAs with the same name."""


class Trust:
    """A set of trusted certificates. Each may be a root, an intermediate CA or a leaf."""

    def __init__(self, cas: Iterable[Cert]) -> None:
        self._by_name: dict[bytes, list[Cert]] = {}
        for ca in cas:
            self._by_name.setdefault(ca.subject, []).append(ca)

    def __contains__(self, cert: Cert) -> bool:
        return any(ca.der == cert.der for ca in self._by_name.get(cert.subject, ()))

    def issuers(self, cert: Cert) -> list[Cert]:
        """Return the trusted CAs that signed `cert`: several if one was renewed with its key."""
        return [ca for ca in self._by_name.get(cert.issuer, ()) if has_signed(ca, cert)]

    def verify(self, chain: Sequence[Cert], usage: str = ANY_USAGE) -> list[Cert]:
        """Return a valid path from the first certificate of `chain` to a trust anchor.

        Args:
            chain: The leaf, then candidate intermediates in any order.
            usage: The extended key usage that the whole path must allow.

        Raises:
            RejectedError: There is no valid path.
        """
        leaf, now = chain[0], datetime.now(UTC)
        if problem := time_problem(leaf, "it", now):
            raise RejectedError(problem, Alert.EXPIRED_CERTIFICATE)
        try:
            public_key(leaf, signs_handshakes=not leaf.is_ca)
        except ValueError as error:
            raise RejectedError(str(error)) from None
        rejection = None
        for path in [[leaf]] if leaf in self else self._paths([leaf], chain[1:], count(1)):
            found = _rejection(path, usage, now)
            if found is None:
                return path
            if rejection is None or rejection.alert is Alert.EXPIRED_CERTIFICATE:
                rejection = found  # an expired CA that has been renewed is not the cause
        raise rejection or RejectedError(self._unknown_issuer(chain), Alert.UNKNOWN_CA)

    def _paths(
        self, path: list[Cert], others: Sequence[Cert], checks: Iterator[int]
    ) -> Iterator[list[Cert]]:
        """Yield each extension of `path` that reaches a trust anchor by valid signatures."""
        cert, seen = path[-1], set(map(_identity, path))
        for cas, are_trusted in ((self._by_name.get(cert.issuer, ()), True), (others, False)):
            for ca in cas:
                if ca.subject != cert.issuer:
                    continue
                if next(checks) > MAX_SIGNATURE_CHECKS:
                    return
                if _identity(ca) not in seen and has_signed(ca, cert):
                    longer = [*path, ca]
                    yield from [longer] if are_trusted else self._paths(longer, others, checks)

    def _unknown_issuer(self, chain: Sequence[Cert]) -> str:
        subjects = {ca.subject for ca in chain[1:] if ca.subject != ca.issuer}
        top = next((cert for cert in chain if cert.issuer not in subjects), chain[0])
        issuer = name_text(top.issuer)
        if problem := algorithm_problem(chain[0]) or algorithm_problem(top):
            return problem
        if issuer in map(name_text, self._by_name):
            return f"it was signed by a different CA that is also named {issuer!r}"
        names = [name_text(name) for name in self._by_name]
        known = ", ".join([*names[:5], "..."] if names[5:] else names) or "none"
        return f"it was signed by {issuer!r}, which is not trusted (trusted: {known})"


def allows(cert: Cert, usage: str) -> bool:
    """Return whether the extended key usage of `cert` allows `usage`."""
    usages = cert.extended_usages
    return not usages or usage in usages or ANY_USAGE in (usage, *usages)


def time_problem(cert: Cert, subject: str, now: datetime) -> str:
    """Return why `cert`, called `subject`, is not valid at `now`; empty if it is."""
    if now > cert.valid_until:
        return f"{subject} expired on {cert.valid_until:%F %T} UTC"
    if now < cert.valid_from:
        return f"{subject} is not valid before {cert.valid_from:%F %T} UTC"
    return ""


def _rejection(path: list[Cert], usage: str, now: datetime) -> RejectedError | None:
    def called(cert: Cert) -> str:
        return "it" if cert is path[0] else f"the CA {name_text(cert.subject)!r}"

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
