"""The configuration file: stock 3.5.1's keys and error texts."""

from collections import Counter
from pathlib import Path
from random import Random

import pytest
import yaml
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvorum.config.assemble import assemble
from kvorum.config.config import Config
from kvorum.config.file import read_config_file
from kvorum.config.flags import FLAGS
from kvorum.errors import ConfigError
from tests.support.cases import for_each
from tests.support.rounds import rounds
from tests.support.seeds import seeds

_DECODING = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal"


def load(directory: Path, text: str) -> Config:
    path = directory / "etcd.yml"
    path.write_text(text)
    return assemble(read_config_file(str(path)).given, from_file=True)


def mistyped(line: str, found: str, wanted: str) -> tuple[str, str]:
    """Return a line whose value has the wrong type, and its error."""
    field = f"configYAML.{line.partition(':')[0]}"
    return line, f"{_DECODING} {found} into Go struct field {field} of type {wanted}"


def test_merges_that_copy_too_many_keys_are_rejected(tmp_path: Path) -> None:
    keys = ", ".join(f"k{number}: 1" for number in range(1_000))
    with pytest.raises(ConfigError, match="excessive aliasing"):
        load(tmp_path, f"a: &a {{{keys}}}\nb: [{'{<<: *a},' * 1_000}]")


def test_every_kind_of_value_is_read(tmp_path: Path) -> None:
    config = load(
        tmp_path,
        """
        name: a
        data-dir: /var/lib/x
        Heartbeat-Interval: 200     # keys match in any case
        election-timeout: 2.0e3
        snapshot-count: 0x10
        pre-vote: no
        quota-backend-bytes: 1e9
        grpc-keepalive-min-time: 7000000000  # nanoseconds
        listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2
        log-outputs: [stdout, stderr]
        initial-cluster-state: existing
        feature-gates: LeaseCheckpoint=true
        wal-dir: ~
        """,
    )
    assert (config.name, str(config.data_dir), config.wal_dir) == ("a", "/var/lib/x", "")
    assert (config.heartbeat_interval_ms, config.election_timeout_ms) == (200, 2000)
    assert (config.snapshot_count, config.quota_backend_bytes) == (16, 10**9)
    assert (config.pre_vote, config.lease_checkpoint) == (False, True)
    assert config.grpc_keepalive_min_time_s == 7.0
    assert config.listen_client_urls == ("http://127.0.0.1:1", "http://127.0.0.1:2")
    assert config.advertise_client_urls == ("http://localhost:2379",)  # as etcd leaves it
    assert config.log_outputs == ("stdout", "stderr")
    assert config.initial_cluster == ""  # follows the name


@pytest.mark.parametrize(
    ("written", "wanted"),
    [
        ('snapshot-count: "5000"', "5000"),
        ("grpc-keepalive-interval: 1m30s", "90000000000"),
        ('grpc-keepalive-interval: "0"', "0"),
        ("election-timeout: 2.5s", "2500"),
        ("auth-token-ttl: 10m", "600"),
        ('pre-vote: "False"', "false"),
        ("auto-compaction-retention: 5", '"5"'),
        ("log-outputs: stdout,stderr", '["stdout", "stderr"]'),
        ("advertise-client-urls: ['unix://a:1, unix://b:1 ']", '"unix://a:1,unix://b:1"'),
        ("cors: [http://a:1, http://b:1]", '"http://a:1,http://b:1"'),
    ],
)
def test_value_as_people_write_it_is_read_and_named(
    written: str, wanted: str, tmp_path: Path
) -> None:
    key = written.partition(":")[0]
    default, in_stock_form = load(tmp_path, ""), load(tmp_path, f"{key}: {wanted}")
    config = load(tmp_path, written)
    assert config == in_stock_form != default
    (named,) = read_config_file(str(tmp_path / "etcd.yml")).rejected_by_stock(config.version)
    assert named.startswith(f"{key}: ")
    assert named.endswith(f" (write {wanted})")


@pytest.mark.parametrize(
    ("written", "reason"),
    [
        ("cors: []", "an empty list"),
        ("listen-client-urls: ['']", "an item is empty"),
        ("cipher-suites: [~]", "an item is empty"),
        ("audit-log-prefixes: /a/, /b/", "a space beside a comma"),
        ("audit-log-prefixes: |-\n  /a/\n  /b/", "a line break"),
        ("audit-log-prefixes: ' /a/'", "a line break or a surrounding space"),
        ('corrupt-check-time: "300"', "missing unit"),
    ],
)
def test_value_with_two_readings_is_refused_with_its_key(written, reason, tmp_path):
    with pytest.raises(ConfigError, match=f"^{written.partition(':')[0]} in .*: {reason}"):
        load(tmp_path, written)


def test_space_beside_a_comma_is_refused_only_in_kvorums_own_flags():
    assert FLAGS["peer-cert-allowed-cn"].parse("a, b") == (" b", "a")
    with pytest.raises(ConfigError, match="a space beside a comma"):
        FLAGS["audit-log-prefixes"].parse("/a/, /b/")


def test_empty_name_is_not_in_the_default_initial_cluster(tmp_path):
    assert load(tmp_path, "name: ''").initial_cluster.startswith("default=")


def test_empty_file_gives_defaults(tmp_path: Path) -> None:
    assert load(tmp_path, "") == load(tmp_path, "{}\n")


@for_each(
    ("text", "refusal"),
    [
        mistyped("grpc-keepalive-interval: soon", "string", "time.Duration; write it as in 5s"),
        mistyped("heartbeat-interval: 1500us", "string", "uint"),
        mistyped("heartbeat-interval: -1", "number -1", "uint"),
        mistyped("heartbeat-interval: 1.5", "number 1.5", "uint"),
        mistyped(f"snapshot-count: {'9' * 5000}", "string", "uint64"),
        mistyped("name: [a]", "array", "string"),
        mistyped("name: 3", "number", "string; put it in quotes"),
        mistyped('pre-vote: ""', "string", "bool"),
        mistyped("auto-compaction-retention: 1.5", "number", "string; put it in quotes"),
        mistyped("log-outputs: ''", "string", "[]string"),
        mistyped("client-transport-security: 3", "number", "embed.securityConfig"),
        mistyped("listen-client-urls: [1]", "array", "string"),
        ("- a", f"{_DECODING} array into Go value of type embed.configYAML"),
        ("3", f"{_DECODING} number into Go value of type embed.configYAML"),
        ("initial-cluster-state: foo", 'unexpected clusterState "foo"'),
        ("auto-compaction-mode: x", 'unknown auto-compaction-mode "x"'),
        ("logger: foo", 'unknown logger option "foo"'),
        (
            "log-outputs: [default, stderr]",
            'multi logoutput for "default" is not supported yet',
        ),
        (
            "election-timeout: 100",
            "--election-timeout[100ms] should be at least as 5 times as "
            "--heartbeat-interval[100ms]",
        ),
        ("name: 'a", "error converting YAML to JSON: yaml: line 2: found unexpected end of "),
        ("a: .inf", "error converting YAML to JSON: json: unsupported value: .inf"),
        ("a: b: c", "error converting YAML to JSON: yaml: mapping values are not allowed "),
        (
            "client-transport-security: {allowed-cn: [x]}",
            "client-transport-security: allowed-cn is not supported by this version of Kvorum",
        ),
    ],
)
def test_invalid_value_has_stocks_error(tmp_path: Path, text: str, refusal: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load(tmp_path, text + "\n")
    assert str(caught.value).startswith(refusal)


def test_default_sections_and_unknown_keys_are_harmless(tmp_path: Path) -> None:
    path = tmp_path / "etcd.yml"
    path.write_text("peer-transport-security: {auto-tls: false}\nnosuch: 1\nsocket-options:\n")
    settings = read_config_file(str(path))
    assert list(settings.unknown) == ["nosuch"]
    assert assemble(settings.given, from_file=True).name == "default"


def test_missing_file_has_os_error_text(tmp_path: Path) -> None:
    path = tmp_path / "nope"
    with pytest.raises(ConfigError) as caught:
        read_config_file(str(path))
    assert str(caught.value) == f"open {path}: no such file or directory"


@given(
    st.dictionaries(
        st.sampled_from(["name", "max-wals", "pre-vote", "log-outputs", "x", "discovery-config"]),
        st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.lists(st.text()),
    )
)
@settings(
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture],
    max_examples=60,
)
def test_arbitrary_values_give_config_or_config_error(
    tmp_path: Path, document: dict[str, object]
) -> None:
    try:
        config = load(tmp_path, yaml.safe_dump(document))
    except ConfigError:
        return
    assert isinstance(config.name, str)


def test_tls_sections_set_flags(tmp_path: Path) -> None:
    path = tmp_path / "etcd.yml"
    path.write_text("""
client-transport-security:
  cert-file: a
  Key-File: b
  client-cert-auth: true
  trusted-ca-file: c
  allowed-hostname: [d, e]
  nosuch: 1
peer-transport-security:
  cert-file: f
  auto-tls: true
  allowed-cn: [g]
  skip-client-san-verification: true
""")
    settings = read_config_file(str(path))
    assert list(settings.unknown) == ["client-transport-security.nosuch"]
    config = assemble(settings.given, from_file=True)
    assert (config.cert_file, config.key_file, config.trusted_ca_file) == ("a", "b", "c")
    assert config.client_cert_auth
    assert config.client_cert_allowed_hostname == ("d", "e")
    assert (config.peer_cert_file, config.peer_cert_allowed_cn) == ("f", ("g",))
    assert config.peer_auto_tls
    assert config.peer_skip_client_san_verification


def test_config_file_above_the_size_limit_is_rejected(tmp_path: Path) -> None:
    largest = "name: a\n#".ljust(1 << 20, "x")
    assert load(tmp_path, largest).name == "a"
    with pytest.raises(ConfigError, match="the limit is 1 MiB"):
        load(tmp_path, largest + "x")


_PIECES = (
    *(b"name", b"log-outputs", b"max-wals", b"cors", b"discovery-config", b"client", b"<<", b"? "),
    *(
        b"listen-peer-urls",
        b"http://",
        b"127.0.0.1",
        b"emulated-version",
        b"peer-transport-security",
    ),
    *(b": ", b": ", b": ", b"\n", b"\n", b"\n  ", b"\t", b"- ", b"[", b"]", b"{", b"}", b",", b":"),
    *(b"&a ", b"*a", b"!!int ", b"!!float ", b"!!binary ", b"!%ff ", b"!!set ", b"|", b"'", b'"'),
    *(b"1e", b"1e999", b".nan", b"0x", b"9" * 5000, b"-", b"_", b"~", b'"\\0"', b'"\\ud800"'),
    *(b"---\n", b"%", b"\xff\xfe", b"\xc3", b"\0", b"\xc2\xb2"),
)


@rounds(300, 2000)
def test_arbitrary_file_raises_no_traceback(tmp_path: Path, count: int) -> None:
    path, counts = tmp_path / "etcd.yml", Counter[str]()
    for seed in seeds(count):
        random = Random(seed)
        key = random.choice([*FLAGS, "", "", ""]).encode()
        chunks = random.choices(_PIECES, k=random.randrange(1, 7))
        path.write_bytes((key and key + b": ") + b"".join(chunks))
        try:
            assemble(read_config_file(str(path)).given, from_file=True)
            counts["taken"] += 1
        except ConfigError:
            counts["refused"] += 1
    print(counts)
    assert len(counts) == 2


def test_nesting_and_aliases_are_bounded(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"nested too deeply|maximum nesting depth"):
        load(tmp_path, "a: " + "[" * 100_000)
    laughs = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(99))
    with pytest.raises(ConfigError, match="cannot unmarshal array"):
        load(tmp_path, laughs + "log-outputs: *a99\n")


@pytest.mark.parametrize("key", ["allowed-cn", "allowed-hostname"])
def test_list_of_only_empty_allowed_names_does_not_admit_everyone(key: str, tmp_path: Path) -> None:
    section = f"peer-transport-security:\n  client-cert-auth: true\n  {key}: "
    with pytest.raises(ConfigError, match=f"--peer-cert-{key} is empty, which allows no name"):
        load(tmp_path, section + '[""]')
    for unset in ("[]", "", '[""]\nemulated-version: "3.4"', '[""]\n  client-cert-auth: false'):
        config = load(tmp_path, section + unset)
        assert config.peer_cert_allowed_cn == config.peer_cert_allowed_hostname == ()


@pytest.mark.parametrize("version", ["3.5", "3.6", "3.7"])
def test_old_key_skips_the_san_check_only_where_stock_reads_it(
    version: str, tmp_path: Path
) -> None:
    text = f"emulated-version: {version}\nexperimental-peer-skip-client-san-verification: true"
    assert load(tmp_path, text).peer_skip_client_san_verification == (version == "3.6")
