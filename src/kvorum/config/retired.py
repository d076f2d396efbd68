"""The flags of etcd 3.2 to 3.5 that 3.6 removed.

Each one sets its successor, is ignored with a warning, or is rejected because Kvorum lacks the
feature. `kvorum.proto.flag_versions` records which versions have it.

Source: `etcd --help` of 3.2.21, 3.3.15, 3.4.23 and 3.5.1.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cache
from typing import Any, Final

from kvorum.base.option import Kind, Section
from kvorum.config.flag import Flag, Given
from kvorum.config.flags import FLAGS
from kvorum.errors import ConfigError
from kvorum.proto.flag_versions import removed_in, takes_value
from kvorum.proto.versions import Version

_NO_V2: Final = "Kvorum does not serve the v2 API"
_CORS_URLS_SINCE: Final = Version(3, 4)
"""Earlier versions accept origins without a port."""
_PROXY_DEFAULTS_MS: Final = {
    "proxy-dial-timeout": "1000",
    "proxy-failure-wait": "5000",
    "proxy-read-timeout": "0",
    "proxy-refresh-interval": "30000",
    "proxy-write-timeout": "5000",
}


def _flag(name: str, default: str = "", kind: Kind = Kind.STRING, **more: Any) -> Flag:
    return Flag(name=name, default=default, kind=kind, section=Section.MEMBER, **more)


def _enables_v2(name: str, default: str, kind: Kind, advice: str, **more: Any) -> Flag:
    refusal = f"--{name}={{}} is not supported: {_NO_V2}; {advice}"
    return _flag(name, default, kind, refusal=refusal, **more)


_MOVE: Final = "move its clients to the v3 API and remove the flag"
RETIRED: Final[Mapping[str, Flag]] = {
    flag.name: flag
    for flag in (
        _flag("ca-file", replaced_by="trusted-ca-file"),
        _flag("peer-ca-file", replaced_by="peer-trusted-ca-file"),
        _flag("debug", "false", Kind.BOOL, replaced_by="log-level"),
        _flag("log-output", "default", Kind.STRINGS, replaced_by="log-outputs"),
        _flag("log-package-levels", help="--log-level applies to all packages"),
        _flag(
            "experimental-backend-bbolt-freelist-type",
            "array",
            help="Kvorum has one type of freelist",
        ),
        _enables_v2("enable-v2", "false", Kind.BOOL, _MOVE),
        _enables_v2("experimental-enable-v2v3", "", Kind.STRING, _MOVE),
        _enables_v2(
            "proxy", "off", Kind.CHOICE, "use `etcd grpc-proxy`", choices=("off", "on", "readonly")
        ),
        *(
            _flag(name, default, Kind.UINT, help="there is no v2 proxy")
            for name, default in _PROXY_DEFAULTS_MS.items()
        ),
    )
}
"""By name. Each has a successor, a `refusal`, or a `help` that says why it is ignored."""

RETIRED_VALUES: Final[Mapping[str, tuple[str, str]]] = {
    "logger": ("capnslog", "logs always have the format of --logger=zap"),
    "discovery-fallback": ("proxy", "there is no v2 proxy, so the member exits if discovery fails"),
}
"""By flag: a default of older versions, and why it is ignored."""


@cache
def flags_of(version: Version) -> Mapping[str, Flag]:
    """Return the flags accepted when emulating `version`, including those of later versions."""
    flags = dict(FLAGS)
    for name, flag in RETIRED.items():
        if version < removed_in(name):
            flags[name] = flag
    for name, (value, _) in RETIRED_VALUES.items():
        if takes_value(version, name, value):
            flags[name] = replace(flags[name], inert=(*flags[name].inert, value))
    if version < _CORS_URLS_SINCE:
        flags["cors"] = replace(flags["cors"], kind=Kind.HOSTS)
    for name, flag in flags.items():
        if flag.supported and flag.choices:
            choices = tuple(one for one in flag.choices if takes_value(version, name, one))
            flags[name] = replace(flag, choices=choices)
    return flags


def why_undefined(name: str) -> str:
    """Explain that the emulated version lacks a retired flag."""
    removed = f"--{name} was removed in etcd {removed_in(name).short}"
    if RETIRED[name].refusal:
        return f"{removed}, and {_NO_V2}"
    return f"{removed}; it needs a lower --emulated-version"


def replace_retired(given: Mapping[str, Given]) -> dict[str, Given]:
    """Return `given` with the successors in place of the retired flags.

    Raises:
        ConfigError: a flag asks for the v2 API, or contradicts its successor.
    """
    current = {name: setting for name, setting in given.items() if name not in RETIRED}
    for flag, setting in _changed(given):
        if flag.refusal:
            flag.check_supported(setting.value, setting.text)
        elif flag.name == "debug":  # it overrides --log-level
            current[flag.replaced_by] = Given("debug", "debug")
        elif flag.replaced_by:
            successor, other = FLAGS[flag.replaced_by], current.get(flag.replaced_by)
            if other and other.value not in (setting.value, successor.parse(successor.default)):
                raise ConfigError(
                    f"--{flag.name} and --{successor.name} differ; put both into --{successor.name}"
                )
            current[successor.name] = setting
    return current


def retired_warnings(given: Mapping[str, Given]) -> Iterator[str]:
    """Yield warnings about the given flags and values that are ignored."""
    for flag, _ in _changed(given):
        if flag.help:
            yield f"--{flag.name} has no effect: {flag.help}"
    for name, (value, reason) in RETIRED_VALUES.items():
        if name in given and given[name].value == value:
            yield f"--{name}={value} has no effect: {reason}"


def _changed(given: Mapping[str, Given]) -> Iterator[tuple[Flag, Given]]:
    """Yield the retired flags that are neither empty nor at their default."""
    for name, one in given.items():
        flag = RETIRED.get(name)
        if flag and one.text and one.value != flag.parse(flag.default):
            yield flag, one
