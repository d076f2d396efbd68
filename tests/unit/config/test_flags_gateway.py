"""Flags of the JSON gateway and of plain HTTP."""

from pathlib import Path
from typing import Any

import pytest

from kvorum.config.config import Config
from kvorum.config.file import read_config_file
from kvorum.config.flags import FLAGS
from kvorum.errors import ConfigError


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("enable-grpc-gateway", "false", False),
        ("cors", "*", ("*",)),
        ("cors", "https://b:2,http://a:1", ("http://a:1", "https://b:2")),
        ("host-whitelist", "*", ("*",)),
        ("host-whitelist", "b,a,b", ("a", "b")),
        # In stock too this is a name, so that no request is let in.
        ("host-whitelist", "", ("",)),
    ],
)
def test_gateway_flag_is_parsed(name: str, text: str, value: object) -> None:
    assert FLAGS[name].parse(text) == value
    assert FLAGS[name].supported


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("http://a.com", 'URL address does not have the form "host:port": http://a.com'),
        ("", "URL scheme must be http, https, unix, or unixs: "),
        ("a.com:80", "URL scheme must be http, https, unix, or unixs: a.com:80"),
    ],
)
def test_cors_origin_must_be_url_with_port(text: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        FLAGS["cors"].parse(text)


def test_cors_and_host_whitelist_default_to_open() -> None:
    config = Config()
    assert config.enable_grpc_gateway
    assert (config.cors, config.host_whitelist) == (("*",), ("*",))


@pytest.mark.parametrize(
    ("line", "name", "value"),
    [
        ("cors: ''", "cors", ("*",)),
        ("cors: http://a:1", "cors", ("http://a:1",)),
        ("host-whitelist: a,b", "host-whitelist", ("a", "b")),
        ("host-whitelist: ''", "host-whitelist", ("*",)),
        ("enable-grpc-gateway: false", "enable-grpc-gateway", False),
    ],
)
def test_gateway_flags_are_read_from_file(tmp_path: Path, line: str, name: str, value: Any) -> None:
    path = tmp_path / "etcd.yml"
    path.write_text(line + "\n")
    assert read_config_file(str(path)).given[name].value == value
