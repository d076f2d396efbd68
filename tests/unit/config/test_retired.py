"""Flags of etcd 3.2 to 3.5: their successors, their warnings, and the versions that refuse them."""

from pathlib import Path

import pytest

from kvorum.cli.etcd.flags import Exit, load
from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG, Event, Logger
from tests.support.cases import for_each


@pytest.mark.parametrize(
    ("flag", "key", "field", "value"),
    [
        ("ca-file=a", "client-transport-security: {ca-file: a}", "trusted_ca_file", "a"),
        ("peer-ca-file=a", "peer-transport-security: {ca-file: a}", "peer_trusted_ca_file", "a"),
        ("debug=true", "debug: true", "log_level", "debug"),
        ("debug=false", "debug: false", "log_level", "info"),
        ("log-output=stdout", "log-output: stdout", "log_outputs", ("stdout",)),
        (
            "auto-compaction-retention=2",
            "auto-compaction-retention: 2",
            "auto_compaction_retention",
            "2",
        ),
        ("cors=https://a.test", "cors: https://a.test", "cors", ("https://a.test",)),
    ],
)
def test_old_setting_sets_its_successor(
    flag: str, key: str, field: str, value: object, tmp_path: Path
) -> None:
    name, _, text = flag.partition("=")
    path = tmp_path / "etcd.yml"
    path.write_text(key)
    for argv, environ in (
        ([f"--{flag}"], {}),
        ([], {f"ETCD_{name.upper().replace('-', '_')}": text}),
        ([f"--config-file={path}"], {}),
    ):
        assert getattr(load([*argv, "--emulated-version=3.2"], environ, NO_LOG), field) == value


@pytest.mark.parametrize(
    "flag", ["--logger=capnslog", "--discovery-fallback=proxy", "--log-package-levels=a=DEBUG"]
)
def test_old_flag_without_effect_warns(flag: str) -> None:
    events: list[Event] = []
    load([flag, "--emulated-version=3.4"], {}, Logger(events.append))
    (warning,) = events
    assert warning.message.startswith(flag.partition("=")[0])
    assert "has no effect" in warning.message


@for_each(
    ("version", "flags", "refusal"),
    [
        ("3.5", "--enable-v2", "does not serve the v2 API"),
        ("3.5", "--proxy=on", "does not serve the v2 API"),
        ("3.6", "--enable-v2", "removed in etcd 3.6, and Kvorum does not serve the v2 API"),
        ("3.4", "--ca-file=a", "not defined: -ca-file\n--ca-file was removed in etcd 3.4"),
        ("3.3", "--ca-file=a --trusted-ca-file=b", "put both into --trusted-ca-file"),
        ("3.5", "--logger=capnslog", "removed in v3.5"),
        ("3.6", "--discovery-fallback=proxy", "v2 proxy is deprecated"),
        ("3.6", "--v2-deprecation=not-yet", 'invalid value "not-yet"'),
    ],
)
def test_old_flag_is_rejected_with_the_reason(version: str, flags: str, refusal: str) -> None:
    with pytest.raises((ConfigError, Exit), match=refusal):
        load(flags.split(), {"ETCD_EMULATED_VERSION": version}, NO_LOG)


def test_not_yet_variable_is_accepted_only_by_3_5() -> None:
    environ = {"ETCD_V2_DEPRECATION": "not-yet"}
    assert load(["--emulated-version=3.5"], environ, NO_LOG).version.short == "3.5"
    with pytest.raises(ConfigError, match='invalid value "not-yet"'):
        load([], environ, NO_LOG)


def test_version_in_the_file_overrides_the_flag(tmp_path: Path) -> None:
    path = tmp_path / "etcd.yml"
    path.write_text("emulated-version: 3.4\ndebug: true\n")
    argv = [f"--config-file={path}", "--emulated-version=3.6"]
    config = load(argv, {}, NO_LOG)
    assert (config.version.short, config.log_level) == ("3.4", "debug")
