"""Validates and loads certificate, key and CRL files. Errors name the file."""

from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_der_public_key
from OpenSSL import SSL, crypto

from kvorum.errors import ConfigError
from kvorum.tls.der import Cert
from kvorum.tls.pem import SigningKey, read_chain, read_key
from kvorum.tls.session import use_chain
from kvorum.tls.signatures import UNKNOWN_KEY, algorithm_problem, check_sent_keys
from kvorum.tls.trust import Trust, time_problem


def read_own_chain(cert_file: str, key_file: str) -> list[Cert]:
    """Return the certificate in `cert_file`, followed by any intermediate CAs.

    Raises:
        ConfigError: A file is invalid, or the key belongs to another certificate.
    """
    if not (cert_file and key_file):
        raise ConfigError(
            f"KeyFile and CertFile must both be present[key: {key_file}, cert: {cert_file}]"
        )
    chain = read_chain(cert_file)
    try:
        certified = load_der_public_key(chain[0].public_key)
    except ValueError, UnsupportedAlgorithm:
        raise ConfigError(f"{cert_file}: {UNKNOWN_KEY}") from None
    if read_key(Path(key_file)).public_key() != certified:
        raise ConfigError(f"{key_file}: this is not the key of the certificate in {cert_file}")
    return chain


class KeyPair(NamedTuple):
    """The certificates that we send, as DER, and the key of the first."""

    cert_file: str
    chain: list[bytes]
    key: SigningKey

    def use_in(self, context: SSL.Context) -> None:
        """Load the pair into `context`. Raises ConfigError."""
        try:
            use_chain(context, self.chain)
            context.use_privatekey(self.key)
        except (SSL.Error, crypto.Error) as error:
            reasons = ", ".join(reason for *_, reason in error.args[0])  # its error queue
            raise ConfigError(
                f"{self.cert_file}: OpenSSL rejects it ({reasons}); reissue it"
            ) from None


def read_pair(cert_file: str, key_file: str, trust: Trust | None) -> KeyPair:
    """Read a key pair. A lone leaf gets its intermediates from `trust`.

    Raises:
        ConfigError
    """
    chain = read_chain(cert_file)
    if trust is not None and len(chain) == 1:
        while cas := _intermediates(chain, trust):
            chain.append(max(cas, key=lambda ca: ca.valid_until))
    helpful = [ca.der for ca in chain[1:] if _is_helpful(ca)]
    return KeyPair(cert_file, [chain[0].der, *helpful], read_key(Path(key_file)))


def _is_helpful(ca: Cert) -> bool:
    """Return whether a path could use `ca`. Sending any other may get the chain rejected."""
    try:
        check_sent_keys([ca])
    except ValueError:
        return False
    return not algorithm_problem(ca)


def _intermediates(chain: list[Cert], trust: Trust) -> list[Cert]:
    """Return the valid CAs that signed the end of `chain`, except roots and those in it."""
    now, subjects = datetime.now(UTC), {cert.subject for cert in chain}
    return [
        ca
        for ca in trust.issuers(chain[-1])
        if ca.subject not in {ca.issuer, *subjects} and not time_problem(ca, "it", now)
    ]
