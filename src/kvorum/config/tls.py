"""The TLS options.

Versions and cipher suites are validated, but have no effect unless a URL uses TLS. etcd does the
same, and its sample configuration file sets all of them.

Source: etcd client/pkg/tlsutil, Go crypto/tls; texts checked against 3.6.
"""

from typing import Final

from kvorum.base.option import Options, Section, option, part
from kvorum.errors import ConfigError
from kvorum.tls.ciphers import CIPHER_SUITES

TLS_VERSIONS: Final = ("TLS1.2", "TLS1.3")
_IDLE: Final = "No effect without TLS, as in etcd."


@part
class TlsOptions(Options):
    """Options for client and peer certificates, mTLS, TLS versions and cipher suites."""

    cert_file: str = option(
        "",
        "TLS server certificate for client connections (PEM, followed by any intermediate CAs).",
        Section.SECURITY,
    )
    key_file: str = option("", "Private key for 'cert-file'.", Section.SECURITY)
    client_cert_file: str = option(
        "",
        "Validated but unused: the member makes no client connections to itself.",
        Section.SECURITY,
    )
    client_key_file: str = option("", "Private key for 'client-cert-file'.", Section.SECURITY)
    client_cert_auth: bool = option(
        False,
        "Require client certificates signed by a CA in 'trusted-ca-file' (mTLS).",
        Section.SECURITY,
    )
    client_crl_file: str = option(
        "", "Certificate revocation list (CRL) for client certificates.", Section.SECURITY
    )
    client_cert_allowed_hostname: tuple[str, ...] = option(
        (),
        "Comma-separated hostnames. A client certificate must be valid for one of them.",
        Section.SECURITY,
    )
    trusted_ca_file: str = option(
        "",
        "CA bundle for verifying clients. Setting it makes client certificates mandatory.",
        Section.SECURITY,
    )
    auto_tls: bool = option(
        False,
        "Generate a self-signed certificate for client connections if none is given. Clients "
        "cannot verify it.",
        Section.SECURITY,
    )
    peer_cert_file: str = option(
        "",
        "TLS certificate for incoming and outgoing peer connections.",
        Section.SECURITY,
    )
    peer_key_file: str = option("", "Private key for 'peer-cert-file'.", Section.SECURITY)
    peer_client_cert_file: str = option(
        "", "Separate certificate for outgoing peer connections.", Section.SECURITY
    )
    peer_client_key_file: str = option(
        "", "Private key for 'peer-client-cert-file'.", Section.SECURITY
    )
    peer_client_cert_auth: bool = option(
        False,
        "Require peer certificates signed by a CA in 'peer-trusted-ca-file' (mTLS).",
        Section.SECURITY,
    )
    peer_trusted_ca_file: str = option(
        "",
        "CA bundle for verifying peers. Setting it makes peer certificates mandatory.",
        Section.SECURITY,
    )
    peer_cert_allowed_cn: tuple[str, ...] = option(
        (),
        "Comma-separated common names (CN). A peer certificate must have one of them.",
        Section.SECURITY,
    )
    peer_cert_allowed_hostname: tuple[str, ...] = option(
        (),
        "Comma-separated hostnames. A peer certificate must be valid for one of them.",
        Section.SECURITY,
    )
    peer_auto_tls: bool = option(
        False,
        "Generate a self-signed certificate for peer connections if none is given. Peers cannot "
        "verify it.",
        Section.SECURITY,
    )
    peer_crl_file: str = option(
        "", "Certificate revocation list (CRL) for peer certificates.", Section.SECURITY
    )
    peer_skip_client_san_verification: bool = option(
        False,
        "Do not check a connecting peer's address against the SANs of its certificate.",
        Section.SECURITY,
        experimental=True,
    )
    cipher_suites: tuple[str, ...] = option(
        (), f"Comma-separated TLS cipher suites to allow. {_IDLE}", Section.SECURITY
    )
    tls_min_version: str = option(
        "TLS1.2", f"Minimum TLS version: TLS1.2 or TLS1.3. {_IDLE}", Section.SECURITY
    )
    tls_max_version: str = option(
        "", f"Maximum TLS version (the highest supported if empty). {_IDLE}", Section.SECURITY
    )
    self_signed_cert_validity: int = option(
        1,
        f"Validity of generated self-signed certificates, in years. {_IDLE}",
        Section.SECURITY,
        zero=1,
    )


def check_tls(config: TlsOptions) -> None:
    """Raise ConfigError, with etcd's text, if the TLS options are invalid."""
    lowest, highest = config.tls_min_version, config.tls_max_version
    for version in (lowest, highest):
        if version and version not in TLS_VERSIONS:
            known = ", ".join(TLS_VERSIONS)
            raise ConfigError(f'unexpected TLS version "{version}" (must be one of: {known})')
    if highest and lowest > highest:
        raise ConfigError(f"min version ({lowest}) is greater than max version ({highest})")
    if lowest == TLS_VERSIONS[-1] and config.cipher_suites:
        raise ConfigError("cipher suites cannot be configured when only TLS1.3 is enabled")
    _check_rules(config)
    for name in config.cipher_suites:
        if name not in CIPHER_SUITES:
            raise ConfigError(f'unexpected TLS cipher suite "{name}"')


def _check_rules(config: TlsOptions) -> None:
    if config.peer_cert_allowed_cn and config.peer_cert_allowed_hostname:
        raise ConfigError(
            "--peer-cert-allowed-cn and --peer-cert-allowed-hostname are mutually exclusive"
        )
    wants = config.peer_client_cert_auth or config.peer_trusted_ca_file
    if config.peer_auto_tls and wants and not config.peer_cert_file:
        raise ConfigError(
            "--peer-auto-tls generates self-signed certificates: remove --peer-client-cert-auth "
            "and --peer-trusted-ca-file, or use certificates signed by that CA"
        )
