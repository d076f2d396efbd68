"""Self-signed certificates for `--auto-tls` and `--peer-auto-tls`.

They provide encryption but no authentication.

Source: etcd client/pkg/transport (SelfCert); file names checked against 3.5.1.
"""

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.x509.oid import NameOID

from kvorum.errors import ConfigError
from kvorum.files.presence import path_exists
from kvorum.tls.authority import Usage, host_name
from kvorum.tls.issuer import key_usage, new_key, sign_self
from kvorum.tls.pem import read_certs, write_certs, write_key
lazy from kvorum.logs.logger import Logger

YEAR: Final = timedelta(days=365)
DIRECTORY_MODE: Final = 0o700


def self_signed_pair(
    directory: Path, hosts: Iterable[str], years: int, log: Logger
) -> tuple[Path, Path]:
    """Return the certificate and key in `directory`, generating them if missing or expired.

    Raises:
        ConfigError: They cannot be generated.
    """
    cert_path, key_path = directory / "cert.pem", directory / "key.pem"
    are_there = path_exists(cert_path) and path_exists(key_path)
    if are_there and read_certs(cert_path)[0].not_valid_after_utc > datetime.now(UTC):
        return cert_path, key_path
    if years < 1:
        raise ConfigError("--self-signed-cert-validity must be at least 1")
    for folder in (*reversed(directory.parents), directory):
        if not path_exists(folder):
            folder.mkdir(mode=DIRECTORY_MODE)
    key = new_key()
    names = x509.SubjectAlternativeName([host_name(host) for host in sorted(set(hosts))])
    cert = sign_self(
        x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "etcd")]),
        key,
        [  # each extension with its `critical` flag
            (x509.BasicConstraints(ca=True, path_length=None), True),
            (key_usage(signs=True), True),
            (x509.ExtendedKeyUsage(Usage.PEER.value), False),
            (names, False),
        ],
        years * YEAR,
    )
    write_key(key_path, key)
    write_certs(cert_path, [cert])
    log.warn(
        "automatically generate certificates",
        certificate_validity_bound_not_after=f"{cert.not_valid_after_utc:%FT%TZ}",
        path=cert_path,
    )
    return cert_path, key_path
