"""Feature gates (`--feature-gates=A=true,B=false`) and the flags that they replace.

Source: etcd server/features/etcd_features.go (3.6); docs/facts/flags.md, "Flags".
"""

from collections.abc import Iterator, Mapping
from dataclasses import fields
from typing import NamedTuple

from kvorum.base.option import GATE, GateOption
from kvorum.config.config import Config
from kvorum.config.values import parse_bool
from kvorum.errors import ConfigError
from kvorum.proto.versions import Version

ALPHA, BETA = "ALPHA", "BETA"
GATES_SINCE = Version(3, 6)
"""Members that emulate an older version still accept the gates of 3.6."""


class Gate(NamedTuple):
    """An etcd feature gate.

    `field` is the `Config` field that it sets. If it is empty, the gate only tunes stock's
    internals: it is ignored, and `help` says why. `flag` is the older flag that the gate replaces.
    """

    default: bool
    help: str
    field: str = ""
    flag: str = ""
    stage: str = ALPHA
    since: Version = GATES_SINCE


ALL_OF_STAGE: Mapping[str, str] = {"AllAlpha": ALPHA, "AllBeta": BETA}
"""Gates that set every gate of a stage that is not set explicitly."""

_FIXED: Mapping[str, Gate] = {
    "FastLeaseKeepAlive": Gate(
        True, "lease renewals always take the fast path", stage=BETA, since=Version(3, 7)
    ),
    "PriorityRequest": Gate(False, "requests are applied in Raft log order", since=Version(3, 7)),
    "TxnModeWriteWithSharedBuffer": Gate(
        True,
        "transactions have no read buffer to share",
        flag="experimental-txn-mode-write-with-shared-buffer",
        stage=BETA,
    ),
}


def _declared() -> Iterator[tuple[str, Gate]]:
    """Yield the gates that set a `Config` field."""
    for field in fields(Config):
        known: GateOption | None = field.metadata.get(GATE)
        if known is not None:
            yield known.name, Gate(False, known.help, field=field.name, flag=known.flag)


GATES: Mapping[str, Gate] = dict(sorted([*_FIXED.items(), *_declared()]))


def parse_gates(text: str) -> dict[str, bool]:
    """Parse `--feature-gates`.

    Raises:
        ConfigError: A gate is unknown in every version, or has no valid value.
    """
    chosen: dict[str, bool] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, equals, value = (field.strip() for field in part.partition("="))
        if not equals:
            raise ConfigError(f"missing bool value for {name}")
        try:
            chosen[name] = parse_bool(value)
        except ConfigError:
            reason = f'strconv.ParseBool: parsing "{value}": invalid syntax'
            raise ConfigError(f"invalid value of {name}={value}, err: {reason}") from None
        if name not in GATES and name not in ALL_OF_STAGE:
            raise ConfigError(f"unrecognized feature gate: {name}")
    return chosen


def gate_fields(chosen: Mapping[str, bool], version: Version) -> dict[str, bool]:
    """Return the `Config` fields that the `chosen` gates set.

    Raises:
        ConfigError: A gate is unknown in the emulated `version`.
    """
    values = _values(chosen, version)
    return {GATES[name].field: value for name, value in values.items() if GATES[name].field}


def gate_warnings(chosen: Mapping[str, bool], version: Version) -> Iterator[str]:
    """Yield a warning for each ignored gate that is changed. The arguments are `gate_fields`'."""
    for name, value in _values(chosen, version).items():
        gate = GATES[name]
        if not gate.field and value != gate.default:
            yield (
                f"feature gate {name}={str(value).lower()} only tunes the internals of stock etcd, "
                f"and has no effect here: {gate.help}"
            )


def _values(chosen: Mapping[str, bool], version: Version) -> dict[str, bool]:
    """Return the value of each gate that is set, by its name or by its stage."""
    known = {name: gate for name, gate in GATES.items() if gate.since <= max(version, GATES_SINCE)}
    for name in chosen:
        if name not in known and name not in ALL_OF_STAGE:
            raise ConfigError(f"unrecognized feature gate: {name}")
    by_stage = {stage: chosen[every] for every, stage in ALL_OF_STAGE.items() if every in chosen}
    values = {name: chosen.get(name, by_stage.get(gate.stage)) for name, gate in known.items()}
    return {name: value for name, value in values.items() if value is not None}


def feature_values(config: Config) -> dict[str, dict[tuple[str, ...], float]]:
    """Return the state of every gate as the metric `etcd_server_feature_enabled`."""
    values = dict.fromkeys(ALL_OF_STAGE.items(), 0.0)
    for name, gate in GATES.items():
        if gate.since <= max(config.version, GATES_SINCE):
            enabled = getattr(config, gate.field) if gate.field else gate.default
            values[name, gate.stage] = float(enabled)
    return {"etcd_server_feature_enabled": dict(sorted(values.items()))}
