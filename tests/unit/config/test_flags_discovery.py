"""Flags by which the founders of a cluster find each other."""

from pathlib import Path

import pytest

from kvorum.config.assemble import assemble
from kvorum.config.config import Config
from kvorum.errors import ConfigError
from tests.unit.config.test_file import load as load_file
from tests.unit.config.test_flags import given

FILE = """
name: infra0
discovery-config:
  token: t
  client:
    endpoints: [http://10.0.0.1:2379, http://10.0.0.2:2379]
    dial-timeout: 1000000000
    request-timeout: 7000000000
    keepalive-time: 3000000000
    secure: {cert: c.crt, key: c.key, cacert: ca.crt, insecure-transport: false}
    auth: {username: root, password: secret}
"""


def load(**flags: str) -> Config:
    return assemble(given(**flags))


def test_discovery_flags_are_parsed() -> None:
    config = load(
        discovery_endpoints="http://10.0.0.2:2379,http://10.0.0.1:2379",
        discovery_token="t",
        discovery_dial_timeout="1500ms",
    )
    assert config.discovery_endpoints == ("http://10.0.0.1:2379", "http://10.0.0.2:2379")
    assert (config.discovery_token, config.discovery_dial_timeout_s) == ("t", 1.5)


def test_discovery_file_section_equals_flags(tmp_path: Path) -> None:
    config = load_file(tmp_path, FILE)
    assert config.discovery_endpoints == ("http://10.0.0.1:2379", "http://10.0.0.2:2379")
    assert config.discovery_token == "t"
    assert config.discovery_dial_timeout_s == 1.0
    assert config.discovery_request_timeout_s == 7.0
    assert config.discovery_keepalive_time_s == 3.0
    assert not config.discovery_insecure_transport
    assert (config.discovery_cert, config.discovery_key) == ("c.crt", "c.key")
    assert config.discovery_cacert == "ca.crt"
    assert (config.discovery_user, config.discovery_password) == ("root", "secret")
    assert "secret" not in repr(config)


def test_invalid_discovery_section_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot unmarshal array into Go struct field"):
        load_file(tmp_path, "discovery-config: {client: [1]}")
    config = load_file(
        tmp_path, "discovery-config: {client: {secure: {insecure-skip-tls-verify: true}}}"
    )
    assert config.discovery_insecure_skip_tls_verify


def test_empty_endpoint_is_rejected() -> None:
    with pytest.raises(ConfigError, match="must not contain empty endpoints"):
        load(discovery_token="t", discovery_endpoints="http://10.0.0.1:2379,")


def test_conflicting_bootstrap_methods_are_rejected() -> None:
    with pytest.raises(ConfigError, match="multiple discovery or bootstrap flags are set"):
        load(
            discovery_token="t",
            discovery_endpoints="http://10.0.0.1:2379",
            initial_cluster="default=http://localhost:2380",
        )


def test_discovery_proxy_applies_only_to_v2() -> None:
    both = {"discovery_proxy": "http://p:1", "discovery_user": "u"}
    with pytest.raises(ConfigError, match=r"both v2 discovery settings .* are set"):
        load(**both)
