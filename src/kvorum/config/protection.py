"""Refuses a configuration that asks to check certificates, and would start without that check.

etcd starts such a member, which then serves anyone. The result is judged, not the spelling: an
ignored setting is harmless if its port has that check anyway.

What is in common use without a check keeps starting: an `http` URL beside an `https` one, client
URLs on loopback, and peer certificates with only `http` peer URLs, which a member needs to dial
peers that have already moved to `https`.
"""

import ipaddress
import re
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from typing import Any, NamedTuple

from kvorum.cluster.urls import escaped, parse_url
from kvorum.config.values import parse_bool
from kvorum.errors import ConfigError
from kvorum.golang.quote import quote
lazy from kvorum.config.config import Config


class UnprotectedError(ConfigError):
    """A port would lack a check of certificates that a setting asks for."""


class Check(Enum):
    """What a port can check. The value matches the names of the settings that ask for it."""

    CERTIFICATE = r"cert-?auth|ca-?file|trusted-?ca"
    REVOCATION = r"crl"
    NAME = r"allowed-?(cn|hostname)"


class Demand(NamedTuple):
    """A setting that asks for a check."""

    port: str
    """`client` or `peer`."""
    check: Check
    setting: str
    """As the operator has written it."""


def check_protection(config: Config) -> None:
    """Raise UnprotectedError if a setting asks for a check that its port cannot make."""
    demands = list(_demands_in(config))
    verifying_ports = {demand.port for demand in demands if demand.check is Check.CERTIFICATE}
    for port, _, setting in demands:
        if port == "client" and (url := _open_client_url(config)):
            raise UnprotectedError(
                f"{setting} has no effect without an https client URL, so anyone could connect to "
                f"{escaped(url)}; change that URL to https, or remove the setting"
            )
        if port not in verifying_ports and _has_tls(config, port):
            flag = "--peer-trusted-ca-file" if port == "peer" else "--trusted-ca-file"
            raise UnprotectedError(
                f"{setting} has no effect without a trusted CA, so anyone could connect to the "
                f"{port} port; add {flag}, or remove the setting"
            )


def check_ignored(config: Config, ignored: list[Demand]) -> None:
    """Raise UnprotectedError if `config` lacks a check that an ignored setting asks for."""
    in_effect = {(demand.port, demand.check) for demand in _demands_in(config)}
    for port, check, setting in ignored:
        could_matter = _has_tls(config, port) or (port == "client" and _open_client_url(config))
        if could_matter and (port, check) not in in_effect:
            raise UnprotectedError(
                f"{setting} is ignored, so the {port} port would not check "
                f"{_remedy(port, check)}, or remove the setting"
            )


def demands_of_keys(unknown: Mapping[str, Any], flags: Container[str]) -> Iterator[Demand]:
    """Yield what the unknown keys of a file ask for, also those inside an unknown section.

    In a TLS section, a key that is not even the name of a flag counts as a misspelt requirement.
    """
    for key, value in unknown.items():
        items = value.items() if isinstance(value, dict) else [("", value)]
        for inner, item in items:
            path = f"{key}.{inner}" if inner else key
            name, setting = path.lower().replace("_", "-"), f"the key {quote(path)}"
            section, _, leaf = name.rpartition(".")
            is_misspelt = section.endswith("-transport-security") and leaf not in flags
            yield from demands_of(name, item, setting, Check.CERTIFICATE if is_misspelt else None)


def demands_of(name: str, value: Any, setting: str, default: Check | None = None) -> list[Demand]:
    """Return the check that a flag-style `name` asks for, else `default`; none if it is unset."""
    check = next((check for check in Check if re.search(check.value, name)), default)
    port = "peer" if "peer" in name.partition(".")[0] else "client"
    return [Demand(port, check, setting)] if check and _is_set(value) else []


def _demands_in(config: Config) -> Iterator[Demand]:
    for name, value in {
        "client-cert-auth": config.client_cert_auth,
        "trusted-ca-file": config.trusted_ca_file,
        "client-crl-file": config.client_crl_file,
        "client-cert-allowed-hostname": config.client_cert_allowed_hostname,
        "peer-client-cert-auth": config.peer_client_cert_auth,
        "peer-trusted-ca-file": config.peer_trusted_ca_file,
        "peer-crl-file": config.peer_crl_file,
        "peer-cert-allowed-cn": config.peer_cert_allowed_cn,
        "peer-cert-allowed-hostname": config.peer_cert_allowed_hostname,
    }.items():
        if value:
            yield from demands_of(name, value, f"--{name}")


def _is_set(value: Any) -> bool:
    if isinstance(value, str):
        with suppress(ConfigError):
            return parse_bool(value)
    return any(value) if isinstance(value, list | tuple) else bool(value)


def _remedy(port: str, check: Check) -> str:
    """Return what is not checked, and how to get that check with a configuration file."""
    section = f"in the configuration file's section {port}-transport-security"
    if check is Check.CERTIFICATE:
        return f"certificates; set client-cert-auth and trusted-ca-file {section}"
    if check is Check.NAME:
        keys = "allowed-cn or allowed-hostname" if port == "peer" else "allowed-hostname"
        return f"the names in certificates; set {keys} {section}"
    return f"a CRL; set crl-file {section}"


def _has_tls(config: Config, port: str) -> bool:
    clients = *config.listen_client_urls, *config.listen_client_http_urls
    urls = config.listen_peer_urls if port == "peer" else (*clients, *config.listen_metrics_urls)
    return any(parse_url(url).secure for url in urls)


def _open_client_url(config: Config) -> str:
    """Return a client URL that other machines can reach, if no port uses the clients' TLS."""
    if _has_tls(config, "client"):
        return ""
    urls = *config.listen_client_urls, *config.listen_client_http_urls
    return next((url for url in urls if not _is_local(url)), "")


def _is_local(text: str) -> bool:
    url = parse_url(text)
    return url.is_unix or url.host == "localhost" or ipaddress.ip_address(url.host).is_loopback
