"""The options of TLS.

How TLS is to be spoken is checked, and has no effect while no URL asks for TLS. So it is in etcd,
whose sample of a configuration file sets all of it.

Source: etcd client/pkg/tlsutil, Go crypto/tls; texts checked against 3.6.
"""

from __future__ import annotations

from typing import Final

from kvorum.errors import ConfigError
from kvorum.option import Options, Section, option, part
from kvorum.tls.ciphers import CIPHER_SUITES

TLS_VERSIONS: Final = ("TLS1.2", "TLS1.3")
_IDLE: Final = "No effect without TLS, as in etcd."


@part
class TlsOptions(Options):
    """Who is trusted, what is shown to others, and how TLS is spoken."""

    cert_file: str = option(
        "",
        "Certificate that clients are shown (PEM, with those of CAs between behind it).",
        Section.SECURITY,
    )
    key_file: str = option("", "Key of that certificate.", Section.SECURITY)
    client_cert_file: str = option(
        "",
        "Checked and not needed: no part of this member is a client of another part.",
        Section.SECURITY,
    )
    client_key_file: str = option("", "Key of that certificate.", Section.SECURITY)
    client_cert_auth: bool = option(
        False, "Let nobody in without a certificate of a CA in 'trusted-ca-file'.", Section.SECURITY
    )
    client_crl_file: str = option(
        "", "List of revoked certificates that clients may not use.", Section.SECURITY
    )
    client_cert_allowed_hostname: tuple[str, ...] = option(
        (),
        "Comma-separated hosts, for one of which a client's certificate must be good.",
        Section.SECURITY,
    )
    trusted_ca_file: str = option(
        "", "CAs of clients; with this nobody gets in without a certificate.", Section.SECURITY
    )
    auto_tls: bool = option(
        False,
        "Make a certificate for clients that nobody can check, if none is given.",
        Section.SECURITY,
    )
    peer_cert_file: str = option(
        "",
        "Certificate that other members are shown, by listening and connecting.",
        Section.SECURITY,
    )
    peer_key_file: str = option("", "Key of that certificate.", Section.SECURITY)
    peer_client_cert_file: str = option(
        "", "Another certificate to connect to other members with.", Section.SECURITY
    )
    peer_client_key_file: str = option("", "Key of that certificate.", Section.SECURITY)
    peer_client_cert_auth: bool = option(
        False,
        "Let no member in without a certificate of a CA in 'peer-trusted-ca-file'.",
        Section.SECURITY,
    )
    peer_trusted_ca_file: str = option(
        "", "CAs of other members; with this none gets in without a certificate.", Section.SECURITY
    )
    peer_cert_allowed_cn: tuple[str, ...] = option(
        (), "Comma-separated common names, one of which other members must have.", Section.SECURITY
    )
    peer_cert_allowed_hostname: tuple[str, ...] = option(
        (),
        "Comma-separated hosts, for one of which a member's certificate must be good.",
        Section.SECURITY,
    )
    peer_auto_tls: bool = option(
        False,
        "Make a certificate for other members that nobody can check, if none is given.",
        Section.SECURITY,
    )
    peer_crl_file: str = option(
        "", "List of revoked certificates that other members may not use.", Section.SECURITY
    )
    peer_skip_client_san_verification: bool = option(
        False,
        "Let members in whose certificates are for other addresses.",
        Section.SECURITY,
        experimental=True,
    )
    cipher_suites: tuple[str, ...] = option(
        (), f"Comma-separated names of cipher suites to speak. {_IDLE}", Section.SECURITY
    )
    tls_min_version: str = option(
        "TLS1.2", f"Lowest version: TLS1.2 or TLS1.3. {_IDLE}", Section.SECURITY
    )
    tls_max_version: str = option(
        "", f"Highest version; empty: the highest there is. {_IDLE}", Section.SECURITY
    )
    self_signed_cert_validity: int = option(
        1, f"Years that made certificates are valid. {_IDLE}", Section.SECURITY, zero=1
    )


def check_tls(config: TlsOptions) -> None:
    """Refuse what no TLS can be.

    Raises:
        ConfigError: with etcd's text.
    """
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
    """Refuse rules that exclude each other."""
    if config.peer_cert_allowed_cn and config.peer_cert_allowed_hostname:
        raise ConfigError(
            "--peer-cert-allowed-cn and --peer-cert-allowed-hostname are mutually exclusive"
        )
    wants = config.peer_client_cert_auth or config.peer_trusted_ca_file
    if config.peer_auto_tls and wants and not config.peer_cert_file:
        raise ConfigError(
            "--peer-auto-tls makes certificates that no CA has signed: leave out "
            "--peer-client-cert-auth and --peer-trusted-ca-file, or name certificates of that CA"
        )
