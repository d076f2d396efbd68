"""The flag table, deprecated names and feature gates."""

import ast
import re
from dataclasses import fields
from pathlib import Path

import pytest

import kvorum
from kvorum.base.option import Kind
from kvorum.config.assemble import Given, assemble, no_effect_warnings
from kvorum.config.config import Config
from kvorum.config.flags import FLAGS, IGNORED, SUPPORTED
from kvorum.config.gates import GATES, feature_values
from kvorum.errors import ConfigError
from tests.support.programs import run_program
from tests.support.source import tree_of
from tests.support.stock import require_stock_35

# In 3.5 and gone, or of another default, in the 3.6 that we present ourselves as.
_ONLY_35 = {
    "enable-v2",
    "experimental-enable-v2v3",
    "proxy",
    "proxy-dial-timeout",
    "proxy-failure-wait",
    "proxy-read-timeout",
    "proxy-refresh-interval",
    "proxy-write-timeout",
}
_OTHER_DEFAULT = {"snapshot-count", "discovery-fallback", "v2-deprecation", "data-dir"}
# Its help has Go's name of the number, or no default.
_NOT_SHOWN = {"max-concurrent-streams", "enable-grpc-gateway", "experimental-downgrade-check-time"}


def given(**flags: str) -> dict[str, Given]:
    named = {name.replace("_", "-"): text for name, text in flags.items()}
    return {name: Given(FLAGS[name].parse(text), text) for name, text in named.items()}


def refusal_of(**flags: str) -> str:
    with pytest.raises(ConfigError) as caught:
        assemble(given(**flags))
    return str(caught.value)


@pytest.mark.integration
def test_flags_and_defaults_match_stock_help() -> None:
    stock = run_program(str(require_stock_35().etcd), "--help", check=True).stdout
    defaults = dict(re.findall(r"^  --([a-z0-9-]+)(?: '?(.*?)'?)?$", stock, re.MULTILINE))
    assert len(defaults) > 80
    assert set(defaults) - set(FLAGS) == _ONLY_35
    for name in set(defaults) - _ONLY_35 - _OTHER_DEFAULT - _NOT_SHOWN:
        flag = FLAGS[name]
        # Its help leaves a zero of these kinds out.
        zero = {Kind.FLAG_DURATION: "0s", Kind.UINT: "0", Kind.BOOL: "false"}.get(flag.kind, "")
        stocks = defaults[name] or zero
        assert flag.parse(flag.default) == flag.parse(stocks), name


def test_every_supported_flag_sets_a_field_and_every_field_has_a_flag() -> None:
    fields_of_flags = {flag.field for flag in SUPPORTED}
    known = {field.name for field in fields(Config)}
    assert fields_of_flags - known == {"feature_gates"}
    assert known - fields_of_flags == {gate.field for gate in GATES.values() if gate.field}


def test_every_default_is_a_valid_value() -> None:
    for flag in FLAGS.values():
        if flag.replaced_by:
            continue
        one = Given(flag.parse(flag.default), flag.default)
        assert assemble({flag.name: one}, from_file=True) == assemble({}, from_file=True)


def test_deprecated_and_new_name_together_are_rejected() -> None:
    refusal = refusal_of(
        experimental_watch_progress_notify_interval="1m", watch_progress_notify_interval="2m"
    )
    assert refusal == (
        "cannot set --experimental-watch-progress-notify-interval and "
        "--watch-progress-notify-interval at the same time, please use "
        "--watch-progress-notify-interval only"
    )


def test_gates_are_set_by_the_gate_or_by_the_old_flag() -> None:
    by_gate = assemble(given(feature_gates="LeaseCheckpoint=true,LeaseCheckpointPersist=true"))
    by_flag = assemble(
        given(
            experimental_enable_lease_checkpoint="true",
            experimental_enable_lease_checkpoint_persist="true",
        )
    )
    assert by_gate == by_flag
    assert by_gate.lease_checkpoint_persist


def test_gate_and_its_old_flag_together_are_rejected() -> None:
    refusal = refusal_of(
        experimental_enable_lease_checkpoint="true", feature_gates="LeaseCheckpoint=true"
    )
    assert refusal == (
        "cannot specify both flags: --experimental-enable-lease-checkpoint=true and "
        "--feature-gates=LeaseCheckpoint=true at the same time, please just use "
        "--feature-gates=LeaseCheckpoint=true"
    )


@pytest.mark.parametrize(
    ("text", "refusal"),
    [
        ("Nope=true", "unrecognized feature gate: Nope"),
        ("LeaseCheckpoint", "missing bool value for LeaseCheckpoint"),
        ("LeaseCheckpoint=x", "invalid value of LeaseCheckpoint=x, err: strconv.ParseBool"),
    ],
)
def test_invalid_gate_is_rejected(text: str, refusal: str) -> None:
    with pytest.raises(ConfigError) as caught:
        FLAGS["feature-gates"].parse(text)
    assert str(caught.value).startswith(refusal)


def test_fixed_gate_accepts_its_actual_value() -> None:
    gates = "AllAlpha=false, TxnModeWriteWithSharedBuffer=true,InitialCorruptCheck=false"
    assert assemble(given(feature_gates=gates)) == assemble({})
    assert not list(no_effect_warnings(given(feature_gates=gates)))


@pytest.mark.parametrize(
    ("flag", "text"),
    [
        ("feature-gates", "TxnModeWriteWithSharedBuffer=false"),
        ("experimental-txn-mode-write-with-shared-buffer", "false"),
        ("backend-bbolt-freelist-type", "array"),
    ],
)
def test_gate_without_effect_is_accepted_with_a_warning(flag: str, text: str) -> None:
    chosen = {flag: Given(FLAGS[flag].parse(text), text)}
    assert assemble(chosen) == assemble({})
    (warning,) = no_effect_warnings(chosen)
    assert " has no effect here: " in warning


def test_gate_is_known_only_from_its_version_on() -> None:
    for version, gate in (("3.6", "FastLeaseKeepAlive=true"), ("3.5", "PriorityRequest=false")):
        with pytest.raises(ConfigError, match=f"^unrecognized feature gate: {gate.split('=')[0]}$"):
            assemble(given(feature_gates=gate, emulated_version=version))
    gates = "FastLeaseKeepAlive=true,PriorityRequest=false"
    config = assemble(given(feature_gates=gates, emulated_version="3.7"))
    later = {("FastLeaseKeepAlive", "BETA"), ("PriorityRequest", "ALPHA")}
    assert later <= set(feature_values(config)["etcd_server_feature_enabled"])
    assert not later & set(feature_values(Config())["etcd_server_feature_enabled"])


def test_stage_wide_setting_spares_named_gates() -> None:
    named = "StopGRPCServiceOnDefrag=false,LeaseCheckpoint=false,LeaseCheckpointPersist=false"
    config = assemble(given(feature_gates=f"AllAlpha=true,{named}"))
    assert (config.initial_corrupt_check, config.set_member_local_addr) == (True, True)
    assert not config.lease_checkpoint
    assert config.stop_grpc_service_on_defrag is False
    stages = given(feature_gates="AllAlpha=true,AllBeta=false", emulated_version="3.7")
    assert assemble(stages).lease_checkpoint
    assert [warning.split()[2] for warning in no_effect_warnings(stages)] == [
        "FastLeaseKeepAlive=false",
        "PriorityRequest=true",
        "TxnModeWriteWithSharedBuffer=false",
    ]


def test_compaction_mode_is_unchecked_while_compaction_is_off() -> None:
    for mode in ("periodic", "revision", ""):
        assert assemble(given(auto_compaction_mode=mode, auto_compaction_retention="0s"))


def test_ignored_flags_set_no_field() -> None:
    assert not set(IGNORED) & set(FLAGS)


def test_every_config_field_is_used() -> None:
    """An option that nobody reads has no effect: declare it with `refused` instead."""
    source = Path(kvorum.__file__).parent
    definitions = {"config.py", "check.py", "assemble.py", "flags.py", "gates.py"}
    by_property = {
        "auto_compaction_retention": "retention",
        "data_dir": "data_path",
        "emulated_version": "version",
        "election_timeout_ms": "election_ticks",
        "heartbeat_interval_ms": "heartbeat_interval_s",
        "kvorum_defrag_rule": "defrag_rule",
        "kvorum_defrag_schedule": "defrag_schedule",
        "quota_backend_bytes": "quota_bytes",
        "set_member_local_addr": "local_address",
        "wal_dir": "wal_path",
    }
    always_on = "lease_checkpoint_persist"  # as in etcd from cluster version 3.6
    names = [field.name for field in fields(Config) if field.name != always_on]
    for path in source.rglob("*.py"):
        in_config = path.parent.name == "config" and path.name in definitions
        if in_config or path.name == "options.py":
            continue
        words = set(re.findall(r"\.(\w+)", path.read_text()))
        if any({name, by_property.get(name)} & words for name in names):  # parsing is slow
            nodes = ast.walk(tree_of(path))
            read = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
            names = [name for name in names if not {name, by_property.get(name)} & read]
    assert names == []
