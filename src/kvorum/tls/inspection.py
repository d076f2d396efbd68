"""What a certificate says, and why it will not be accepted."""

from __future__ import annotations

import stat
from collections.abc import Container, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from kvorum.errors import ConfigError
from kvorum.tls.alerts import RejectedError
from kvorum.tls.der import Cert, name_text
from kvorum.tls.pem import read_key
from kvorum.tls.signatures import algorithm_problem, public_key
from kvorum.tls.trust import CLIENT_AUTH, SERVER_AUTH, Trust, allows, time_problem

_USAGES = {SERVER_AUTH: "server", CLIENT_AUTH: "client"}
_CA = ("ca",)
_OTHERS = stat.S_IRWXG | stat.S_IRWXO


@dataclass(frozen=True, slots=True, kw_only=True)
class Certificate:
    """What a certificate says."""

    source: str
    """File or URL."""
    common_name: str
    names: tuple[str, ...]
    """Of hosts: names and addresses."""
    usages: tuple[str, ...]
    """`server`, `client`; `ca` of a CA."""
    issuer: str
    serial: str
    valid_from: datetime
    valid_until: datetime
    problems: tuple[str, ...]
    """Why it will not be accepted; each a sentence."""

    def with_problems(self, found: Iterable[str]) -> Certificate:
        """The same with more that is wrong."""
        return replace(self, problems=(*self.problems, *found))


def inspect(
    source: str,
    chain: Sequence[Cert],
    trusted: Trust | None,
    *,
    revoked: Container[int] = (),
) -> Certificate:
    """What the first certificate of `chain` says, seen by somebody who trusts `trusted`.

    Args:
        source: where it was found.
        chain: the certificate, and those of CAs between it and the trusted ones.
        trusted: certificates of CAs; None: who signed it has been looked at already.
        revoked: serial numbers of certificates that were taken back.
    """
    cert = chain[0]
    found = _problems(chain, trusted)
    if cert.serial in revoked:
        found.append("it was revoked")
    return Certificate(
        source=source,
        common_name=name_text(cert.subject),
        names=(*cert.dns_names, *cert.addresses),
        usages=_usages(cert),
        issuer=name_text(cert.issuer),
        serial=f"{cert.serial:x}",
        valid_from=cert.valid_from,
        valid_until=cert.valid_until,
        problems=tuple(found),
    )


def key_problems(cert: Cert, key_path: Path) -> list[str]:
    """What is wrong with the key of a certificate."""
    try:
        key = read_key(key_path)
        mode = key_path.stat().st_mode
    except (ConfigError, OSError) as error:
        return [f"its key cannot be used: {error}"]
    found = []
    with suppress(ValueError):  # `inspect` tells of a key that is refused
        if key.public_key() != public_key(cert):
            found.append(f"{key_path} is the key of another certificate")
    if mode & _OTHERS:
        found.append(f"others may read {key_path}: chmod 600 {key_path}")
    return found


def _problems(chain: Sequence[Cert], trusted: Trust | None) -> list[str]:
    cert = chain[0]
    found = [time_problem(cert, "it", datetime.now(UTC))]
    if not _usages(cert):
        found.append("it is good for neither servers nor clients")
    # Nobody checks the signature of a certificate that is trusted itself.
    if trusted is None and cert.subject != cert.issuer:
        found.append(algorithm_problem(cert))
    try:
        public_key(cert, signs_handshakes=not cert.is_ca)
        if trusted is not None:
            trusted.verify(chain)
    except (ValueError, RejectedError) as error:
        found.append(str(error))
    return list(dict.fromkeys(filter(None, found)))


def _usages(cert: Cert) -> tuple[str, ...]:
    if cert.is_ca or (cert.version == 1 and cert.subject == cert.issuer):
        return _CA
    return tuple(name for usage, name in _USAGES.items() if allows(cert, usage))
