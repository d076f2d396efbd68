"""The command line and the environment: texts, streams and exit codes are those of stock 3.5.1."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.cli.etcd.flags import (
    Exit,
    ShadowedVariableError,
    load,
    parse_command_line,
    safe_args,
)
from kvorum.cli.etcd.help import USAGE, help_text, version_text
from kvorum.config.config import Config
from kvorum.config.flags import SUPPORTED, UNSUPPORTED
from kvorum.embed.bootstrap import build_new_cluster
from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG, Event, Logger
from tests.support.cases import for_each

NINES = "9" * 5000


def config(*argv: str, **environ: str) -> Config:
    return load(argv, environ, NO_LOG)


def logged(*argv: str, **environ: str) -> list[Event]:
    seen: list[Event] = []
    load(argv, environ, Logger(seen.append))
    return seen


@for_each(
    ("argv", "refusal"),
    [
        (["-nosuch"], "flag provided but not defined: -nosuch"),
        (["--nosuch=3"], "flag provided but not defined: -nosuch"),
        (["--debug"], "flag provided but not defined: -debug"),
        (["--enable-v2"], "flag provided but not defined: -enable-v2"),
        (["---x"], "bad flag syntax: ---x"),
        (["--=3"], "bad flag syntax: --=3"),
        (["--config-file"], "flag needs an argument: -config-file"),
        (["--max-wals="], 'invalid value "" for flag -max-wals: parse error'),
        (["--max-snapshots", "-1"], 'invalid value "-1" for flag -max-snapshots: parse error'),
        (
            ["--snapshot-count=99999999999999999999"],
            'invalid value "99999999999999999999" for flag -snapshot-count: value out of range',
        ),
        (["--quota-backend-bytes=1.5"], 'invalid value "1.5" for flag -quota-backend-bytes: parse'),
        (["--pre-vote="], 'invalid boolean value "" for -pre-vote: parse error'),
        (["--version=x"], 'invalid boolean value "x" for -version: parse error'),
        (
            ["--max-concurrent-streams=4294967296"],
            'invalid value "4294967296" for flag -max-concurrent-streams: '
            'strconv.ParseUint: parsing "4294967296": value out of range',
        ),
        (
            ["--listen-client-urls=http://127.0.0.1:x"],
            'invalid value "http://127.0.0.1:x" for flag -listen-client-urls: '
            'parse "http://127.0.0.1:x": invalid port ":x" after host',
        ),
        (["--max-wals", NINES], f'invalid value "{NINES}" for flag -max-wals: value out of range'),
        (
            ["--listen-peer-urls=http://a:23\u200b80"],
            r'invalid value "http://a:23\u200b80" for flag -listen-peer-urls: '
            r'parse "http://a:23\u200b80": invalid port ":23\u200b80" after host',
        ),
        (
            ["--listen-peer-urls= http://a\x01:1"],
            r'invalid value " http://a\x01:1" for flag -listen-peer-urls: '
            r'parse "http://a\x01:1": net/url: invalid control character in URL',
        ),
        (["--version", "--max-wals=x"], 'invalid value "x" for flag -max-wals: parse error'),
    ],
)
def test_flag_syntax_error_prints_usage_and_exits_2(argv: list[str], refusal: str) -> None:
    with pytest.raises(Exit) as caught:
        config(*argv)
    assert caught.value.stderr.startswith(refusal)
    assert caught.value.stderr.endswith(f"\n{USAGE}")
    assert (caught.value.code, caught.value.stdout) == (2, "")


@for_each(
    ("argv", "refusal"),
    [
        (["bogus"], '"bogus" is not a valid flag'),
        (["--version", "x"], '"x" is not a valid flag'),
        (["--pre-vote", "false"], '"false" is not a valid flag'),
        (["-"], '"-" is not a valid flag'),
        (["--", "--name=a"], '"--name=a" is not a valid flag'),
        (
            ["--listen-client-urls=http://127.0.0.1:1"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            ["--listen-peer-urls=http://a\u200bb:2380"],
            "expected IP in URL for binding (http://a%E2%80%8Bb:2380)",
        ),
        (["--logger=capnslog"], "--logger=capnslog is removed in v3.5"),
        (["--logger=x"], 'unknown logger option "x"'),
        (["--log-outputs=default,stderr"], 'multi logoutput for "default" is not supported yet'),
        (["--config-file=/nope"], "open /nope: no such file or directory"),
        (
            ["--peer-cert-allowed-cn=a", "--peer-cert-allowed-hostname=b"],
            "--peer-cert-allowed-cn and --peer-cert-allowed-hostname are mutually exclusive",
        ),
        (
            ["--peer-auto-tls", "--peer-client-cert-auth"],
            "--peer-auto-tls generates self-signed certificates: remove ",
        ),
    ],
)
def test_invalid_value_is_a_config_error(argv: list[str], refusal: str) -> None:
    with pytest.raises(ConfigError) as caught:
        config(*argv)
    assert str(caught.value).startswith(refusal)


def test_flags_accept_all_go_syntaxes() -> None:
    made = config("-name", "a", "--max-wals=0x10", "-pre-vote=F", "--unsafe-no-fsync", "--")
    assert (made.name, made.max_wals, made.pre_vote, made.unsafe_no_fsync) == ("a", 16, False, True)


def test_value_may_hold_an_equals_sign_and_look_like_a_flag() -> None:
    made = config("--initial-cluster", "default=http://a:1", "--name=--x")
    assert (made.initial_cluster, made.name) == ("default=http://a:1", "--x")


def test_repeated_flag_uses_last_value() -> None:
    assert config("--name=a", "--name", "b").name == "b"


def test_repeated_feature_gates_add_up() -> None:
    first, second = "LeaseCheckpoint=true,InitialCorruptCheck=true", "LeaseCheckpoint=false"
    repeated = config(f"--feature-gates={first}", f"--feature-gates={second}")
    assert repeated == config("--feature-gates=InitialCorruptCheck=true")


def test_initial_cluster_follows_the_name_unless_given() -> None:
    assert config().initial_cluster == "default=http://localhost:2380"
    assert config("--name=a").initial_cluster == ""
    assert config("--name=a", "--initial-cluster=a=http://h:1").initial_cluster == "a=http://h:1"


def test_empty_initial_cluster_has_no_members() -> None:
    """Who forgot to fill it in would found a cluster of one for each member."""
    with pytest.raises(ConfigError, match="couldn't find local name"):
        build_new_cluster(config("--name=a", "--initial-cluster="))


def test_empty_list_of_urls_changes_nothing() -> None:
    given = ("--listen-peer-urls=http://127.0.0.1:1", "--initial-advertise-peer-urls=http://a:1")
    empty = ("--listen-peer-urls=", "--initial-advertise-peer-urls", "")
    assert config(*given, *empty) == config(*given)
    assert config(*empty) == config()


def test_advertised_urls_keep_stocks_defaults_when_not_given() -> None:
    made = config("--listen-peer-urls=http://127.0.0.1:1")
    assert made.initial_advertise_peer_urls == ("http://localhost:2380",)


def test_obsolete_flags_are_accepted_with_a_warning() -> None:
    given = ("-v", "--config=etcd.yml", "--cluster-active-size=3")
    assert config(*given) == config()
    assert [event.message for event in logged(*given)] == [
        "--v is a legacy flag and is ignored",
        "--config is a legacy flag and is ignored; did you mean --config-file?",
        "--cluster-active-size is a legacy flag and is ignored",
    ]


def test_variables_set_flags_and_empty_ones_do_not() -> None:
    made = config(ETCD_NAME="env", ETCD_HEARTBEAT_INTERVAL="50", ETCD_MAX_WALS="")
    assert (made.name, made.heartbeat_interval_ms, made.max_wals) == ("env", 50, 5)


def test_used_and_unknown_variables_are_logged() -> None:
    events = logged(ETCD_NAME="env", ETCD_FOO="x", OTHER="y")
    assert [(event.message, dict(event.fields)) for event in events] == [
        (
            "recognized and used environment variable",
            {"variable-name": "ETCD_NAME", "variable-value": "env"},
        ),
        ("unrecognized environment variable", {"environment-variable": "ETCD_FOO=x"}),
    ]


def test_flag_and_its_variable_together_are_rejected_even_when_equal() -> None:
    with pytest.raises(ShadowedVariableError) as caught:
        config("--name=x", ETCD_NAME="x")
    assert caught.value.variable == "ETCD_NAME"
    assert str(caught.value).startswith(
        "conflicting environment variable is shadowed by corresponding command-line flag"
    )


def test_listening_by_a_variable_needs_an_advertised_url_too() -> None:
    with pytest.raises(ConfigError, match="--advertise-client-urls is required"):
        config(ETCD_LISTEN_CLIENT_URLS="http://127.0.0.1:1")


def test_version_variable_is_logged_and_removed() -> None:
    environ = {"ETCD_VERSION": "1"}
    seen: list[Event] = []
    load([], environ, Logger(seen.append))
    assert [event.message for event in seen] == ["cannot set special environment variable"]
    assert environ == {}


def test_config_file_overrides_flags_and_variables(tmp_path: Path) -> None:
    path = tmp_path / "etcd.yml"
    path.write_text("name: from-file\n")
    for made in (
        config(f"--config-file={path}", "--max-wals=1", ETCD_MAX_SNAPSHOTS="1", ETCD_NAME="x"),
        config("--max-wals=1", ETCD_CONFIG_FILE=str(path)),
    ):
        assert (made.name, made.max_wals, made.max_snapshots) == ("from-file", 5, 5)


def test_flags_beside_config_file_are_logged_as_ignored(tmp_path: Path) -> None:
    path = tmp_path / "etcd.yml"
    path.write_text("name: from-file\n")
    assert len(logged(f"--config-file={path}", ETCD_MAX_WALS="")) == 1
    *_, last = logged(f"--config-file={path}", "--max-wals=1", ETCD_NAME="x", OTHER="y")
    assert last.fields["ignored"] == ["--max-wals", "ETCD_NAME"]
    assert "are ignored because a configuration file is used" in last.message


def test_config_file_flag_precedes_its_variable(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("name: a\n")
    made = config(f"--config-file={tmp_path / 'a'}", ETCD_CONFIG_FILE="/nope")
    assert made.name == "a"


def test_config_file_unknown_keys_are_logged(tmp_path: Path) -> None:
    path = tmp_path / "etcd.yml"
    path.write_text(
        "nosuch: 1\nsocket-options: {reuse: true}\ndiscovery-config: {client: {timeout: 1}}\n"
    )
    first, second = logged(f"--config-file={path}")
    assert first.message.startswith("loaded server configuration, other configuration command line")
    assert second.fields["keys"] == [
        "nosuch",
        "socket-options.reuse",
        "discovery-config.client.timeout",
    ]


def test_bad_urls_of_a_file_end_the_program_without_a_log_line(tmp_path: Path) -> None:
    path = tmp_path / "etcd.yml"
    path.write_text("listen-peer-urls: foo\n")
    with pytest.raises(Exit) as caught:
        config(f"--config-file={path}")
    assert caught.value.code == 1
    assert caught.value.stderr == (
        "unexpected error setting up listen-peer-urls: "
        "URL scheme must be http, https, unix, or unixs: foo\n"
    )


@for_each("flag", ["-h", "--help", "-help", "--help=false"])
def test_help_prints_the_usage_on_stderr_and_the_flags_on_stdout(flag: str) -> None:
    with pytest.raises(Exit) as caught:
        config(flag, "--nosuch")
    assert (caught.value.code, caught.value.stdout, caught.value.stderr) == (0, help_text(), USAGE)


def test_help_shows_every_supported_flag_with_its_default_and_names_the_others() -> None:
    text = help_text()
    for flag in SUPPORTED:
        assert f"  --{flag.name} '{flag.default}'\n    {flag.help[:30]}" in text
    later = text[text.index("Not supported by this version") :]
    assert all(f"--{flag.name}" in later for flag in UNSUPPORTED if not flag.help)


def test_version_has_stocks_four_labels() -> None:
    with pytest.raises(Exit) as caught:
        config("--version")
    assert caught.value.code == 0
    labels = [line.split(": ")[0] for line in caught.value.stdout.splitlines()]
    assert labels == ["etcd Version", "Git SHA", "Go Version", "Go OS/Arch"]
    assert caught.value.stdout == version_text()
    assert caught.value.stdout.startswith("etcd Version: 3.6.18\nGit SHA: kvorum-")


def test_version_matches_the_members_version() -> None:
    for argv, environ in (
        (["--emulated-version=3.5"], {}),
        ([], {"ETCD_EMULATED_VERSION": "3.5"}),
        (["--emulated-version=3.5"], {"ETCD_EMULATED_VERSION": "3.4"}),
    ):
        with pytest.raises(Exit) as caught:
            config("--version", *argv, **environ)
        assert caught.value.stdout.startswith("etcd Version: 3.5.37\n")


def test_secrets_are_blanked_in_the_arguments_that_are_logged() -> None:
    argv = ["--discovery-user=u:p", "--discovery-password=x", "--discovery-token", "y"]
    argv += ["--initial-cluster-token=z", "-v"]
    assert safe_args(argv) == [
        "--discovery-user=<redacted>",
        "--discovery-password=<redacted>",
        "--discovery-token",
        "<redacted>",
        "--initial-cluster-token=z",
        "-v",
    ]


@given(st.lists(st.text(max_size=12) | st.sampled_from(["--name", "-pre-vote", "--max-wals="])))
def test_arbitrary_arguments_parse_or_are_rejected(argv: list[str]) -> None:
    try:
        line = parse_command_line(argv)
    except Exit as leave:
        outcome = leave.code
    else:
        outcome = 0 if len(line.rest) <= len(argv) else 1
    assert outcome in {0, 2}
