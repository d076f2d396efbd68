"""The preflight of a migration finds what would stop a start, and changes nothing."""

import shutil
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

import pytest

from kvorum.config.config import Config
from kvorum.embed import tracing
from kvorum.embed.member import Member
from kvorum.embed.resources import find_start_error
from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG
from tests.support.certificates import Certificates
from tests.support.packages import uninstall

URLS = ("https://127.0.0.1:0",)
FILE_OPTIONS = [field.name for field in fields(Config) if field.name.endswith("_file")]


def config_with_all_files(folder: Path, seen_as: Path) -> Config:
    """Give each option its own file in `folder`, which the member knows as `seen_as`."""
    certificates = Certificates(folder.with_name("issued"))
    pair = certificates.pair("member")
    certificates.authority.revoke([certificates.client.cert])
    sources = {"cert": pair.cert, "key": pair.key, "ca": certificates.ca}
    sources["crl"] = certificates.authority.crl_path
    folder.mkdir()
    for name in (*FILE_OPTIONS, "jwt_key_file", "jwt_cert_file"):
        shutil.copy(sources[name.split("_")[-2]], folder / name)
    files: dict[str, Any] = {name: str(seen_as / name) for name in FILE_OPTIONS}
    keys = f"priv-key={seen_as}/jwt_key_file,pub-key={seen_as}/jwt_cert_file"
    return Config(
        data_dir=str(folder / "data"),
        listen_client_urls=URLS,
        listen_peer_urls=URLS,
        auth_token=f"jwt,sign-method=ES256,{keys}",
        audit_log=str(seen_as / "audit.log"),
        **files,
    )


@pytest.mark.parametrize("name", [*FILE_OPTIONS, "jwt_key_file", "jwt_cert_file"])
async def test_preflight_reports_the_error_of_a_start(name: str, tmp_path: Path) -> None:
    folder = tmp_path / "files"
    config = config_with_all_files(folder, folder)
    (folder / name).write_text("damaged")
    with pytest.raises(ConfigError, match=name) as raised:
        await Member(config, NO_LOG).start()
    assert find_start_error(config) == str(raised.value)


def test_preflight_finds_the_files_of_a_container_and_writes_none(tmp_path: Path) -> None:
    config = config_with_all_files(tmp_path / "files", Path("/files"))
    generated = Config(data_dir=config.data_dir, listen_client_urls=URLS, auto_tls=True)
    before = sorted(tmp_path.rglob("*"))
    assert find_start_error(config, lambda path: f"{tmp_path}{path}") == ""
    assert find_start_error(generated) == ""
    assert sorted(tmp_path.rglob("*")) == before


def test_preflight_reports_logs_and_packages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    missing = f"{tmp_path}/missing/log"
    for config in (Config(audit_log=missing), Config(log_outputs=("stderr", missing))):
        assert find_start_error(config) == f'cannot create the log file "{missing}"'
    uninstall(monkeypatch, tracing, "TracerProvider")
    assert "OpenTelemetry" in find_start_error(replace(Config(), enable_distributed_tracing=True))
