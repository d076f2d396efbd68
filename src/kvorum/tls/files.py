"""The files of TLS, looked at before anybody is to rely on them. An error names the file."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

from OpenSSL import SSL, crypto

from kvorum.errors import ConfigError
from kvorum.tls.blocks import read_file
from kvorum.tls.der import Cert
from kvorum.tls.inspection import Certificate, inspect
from kvorum.tls.pem import read_chain, read_crl, read_key
from kvorum.tls.session import use_chain
from kvorum.tls.signatures import algorithm_problem, public_key
from kvorum.tls.trust import Trust, time_problem


def check_pair(
    cert_file: str, key_file: str, *, trust: Trust | None = None, is_server: bool = True
) -> Certificate:
    """What a certificate says that can be used with its key.

    Args:
        cert_file: the certificate, with those of CAs between it and the trusted ones behind it.
        key_file: its key.
        trust: CAs that whoever gets to see it trusts; None: nothing is known of them.
        is_server: clients get to see it, who look for the name of the host in it.

    Raises:
        ConfigError: a file is not what it should be, or nobody would accept the certificate.
    """
    if not (cert_file and key_file):
        raise ConfigError(
            f"KeyFile and CertFile must both be present[key: {key_file}, cert: {cert_file}]"
        )
    chain = read_chain(cert_file)
    found = inspect(cert_file, chain, trust)
    if is_server and not found.names:
        raise ConfigError(f"{cert_file}: it names no host (subjectAltName): clients refuse it")
    if found.problems:
        raise ConfigError(f"{cert_file}: {found.problems[0]}")
    if read_key(Path(key_file)).public_key() != public_key(chain[0]):
        raise ConfigError(f"{key_file}: this is not the key of the certificate in {cert_file}")
    return found


def load_pair(context: SSL.Context, cert_file: str, key_file: str, trust: Trust | None) -> None:
    """Let `context` show a certificate. If it is alone in its file, `trust` supplies its chain.

    Raises:
        ConfigError
    """
    chain = read_chain(cert_file)
    if trust is not None and len(chain) == 1:
        while cas := _intermediates(chain, trust):
            chain.append(max(cas, key=lambda ca: ca.valid_until))
    # No path can use the others, and OpenSSL refuses to load some of them.
    helpful = [ca.der for ca in chain[1:] if not algorithm_problem(ca)]
    try:
        use_chain(context, [chain[0].der, *helpful])
        context.use_privatekey(read_key(Path(key_file)))
    except (SSL.Error, crypto.Error) as error:
        reasons = ", ".join(reason for *_, reason in error.args[0])
        raise ConfigError(f"{cert_file}: OpenSSL refuses it ({reasons}); issue it anew") from None


def _intermediates(chain: list[Cert], trust: Trust) -> list[Cert]:
    now, subjects = datetime.now(UTC), {cert.subject for cert in chain}
    return [
        ca
        for ca in trust.issuers(chain[-1])
        if ca.subject not in {ca.issuer, *subjects} and not time_problem(ca, "it", now)
    ]


def revoked_serials(crl_file: str) -> dict[int, datetime]:
    """Serial numbers of revoked certificates, and since when they are.

    Raises:
        ConfigError: the file is no such list.
    """
    read_file(crl_file)  # `read_crl` takes a missing file for an empty list
    return read_crl(Path(crl_file))
