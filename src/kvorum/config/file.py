"""The YAML configuration file, parsed with the rules and errors of Go's decoder.

etcd converts the YAML to JSON and decodes that into a struct. So durations are nanoseconds, a URL
list is one string, a quoted number is an error, keys are case-insensitive, and unknown keys are
ignored.

Source: docs/facts/flags.md, "Variables and the file"; texts checked against 3.5.1.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple

from kvorum.config.check import not_supported
from kvorum.config.flag import Flag, Given
from kvorum.config.flags import FLAGS
from kvorum.config.go_yaml import load_yaml
from kvorum.config.retired import flags_of
from kvorum.config.values import NS_PER_S, parse_duration_ns
from kvorum.errors import ConfigError
from kvorum.golang.json_errors import describe_type_error
from kvorum.option import Kind, listed
from kvorum.proto.versions import DEFAULT_SERVER_VERSION, Version, server_version

MAX_FILE_BYTES = 1 << 20
_STRUCT = "configYAML"
_SECURITY = {
    "client-transport-security": {
        "cert-file": "cert-file",
        "key-file": "key-file",
        "client-cert-file": "client-cert-file",
        "client-key-file": "client-key-file",
        "client-cert-auth": "client-cert-auth",
        "trusted-ca-file": "trusted-ca-file",
        "auto-tls": "auto-tls",
        "ca-file": "ca-file",
        "allowed-hostname": "client-cert-allowed-hostname",
    },
    "peer-transport-security": {
        "cert-file": "peer-cert-file",
        "key-file": "peer-key-file",
        "client-cert-file": "peer-client-cert-file",
        "client-key-file": "peer-client-key-file",
        "client-cert-auth": "peer-client-cert-auth",
        "trusted-ca-file": "peer-trusted-ca-file",
        "auto-tls": "peer-auto-tls",
        "ca-file": "peer-ca-file",
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
        "skip-client-san-verification": "peer-skip-client-san-verification",
    },
}
"""The keys of the two TLS sections, mapped to their flags."""
_NOT_FOR_CLIENTS = ("allowed-cn", "skip-client-san-verification")
"""Keys that etcd allows in both sections, but that have no client-side flag."""

_DISCOVERY = "discovery-config"
_DISCOVERY_FLAGS: Mapping[str, Any] = {
    "token": "discovery-token",
    "client": {
        "endpoints": "discovery-endpoints",
        "dial-timeout": "discovery-dial-timeout",
        "request-timeout": "discovery-request-timeout",
        "keepalive-time": "discovery-keepalive-time",
        "keepalive-timeout": "discovery-keepalive-timeout",
        "secure": {
            "cert": "discovery-cert",
            "key": "discovery-key",
            "cacert": "discovery-cacert",
            "insecure-transport": "discovery-insecure-transport",
            "insecure-skip-verify": "discovery-insecure-skip-tls-verify",
        },
        "auth": {"username": "discovery-user", "password": "discovery-password"},
    },
}
"""The keys of `discovery-config`, mapped to their flags.

Source: etcd server/embed/config.go (3.6); docs/facts/flags.md, "Variables and the file".
"""

_EMULATED = "emulated-version"
_SOCKET_OPTIONS = "socket-options"
_OTHER_KEYS = {"experimental-snapshot-catch-up-entries": "experimental-snapshot-catchup-entries"}
"""Keys whose names differ from their flags."""
NO_KEYS = frozenset(
    {
        *(flag for keys in _SECURITY.values() for flag in keys.values()),
        "client-crl-file",
        "peer-crl-file",
        "experimental-peer-skip-client-san-verification",
        "discovery-cacert",
        "discovery-cert",
        "discovery-dial-timeout",
        "discovery-endpoints",
        "discovery-fallback",
        "discovery-insecure-skip-tls-verify",
        "discovery-insecure-transport",
        "discovery-keepalive-time",
        "discovery-keepalive-timeout",
        "discovery-key",
        "discovery-password",
        "discovery-request-timeout",
        "discovery-token",
        "discovery-user",
        "raft-read-timeout",
        "raft-write-timeout",
        "socket-reuse-address",
        "socket-reuse-port",
    }
)
"""Flags that, as in etcd, are not valid top-level keys."""

_BOUNDS = {
    Kind.UINT: (0, 2**64 - 1),
    Kind.UINT64: (0, 2**64 - 1),
    Kind.UINT32: (0, 2**32 - 1),
    Kind.INT: (-(2**63), 2**63 - 1),
    Kind.INT64: (-(2**63), 2**63 - 1),
    Kind.FLAG_DURATION: (-(2**63), 2**63 - 1),
}


class UrlsError(ConfigError):
    """An invalid URL list in the file. etcd prints this to stderr instead of logging it."""


class FileSettings(NamedTuple):
    """The contents of a configuration file."""

    given: dict[str, Given]
    unknown: list[str]
    """The unrecognized keys."""


def read_config_file(path: str, version: Version = DEFAULT_SERVER_VERSION) -> FileSettings:
    """Read a file with the keys of `version`, or of the file's own `emulated-version`.

    Raises:
        ConfigError: The file is unreadable, too large or not YAML, or a value has the wrong type.
    """
    try:
        with Path(path).open("rb") as file:
            content = file.read(MAX_FILE_BYTES + 1)
        if len(content) > MAX_FILE_BYTES:
            raise ConfigError(f"{path} is too large for a configuration file: the limit is 1 MiB")
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise ConfigError(f"open {path}: {reason}") from None
    document = load_yaml(content)
    if document is not None and not isinstance(document, dict):
        raise _decode_error(document, f"value of type embed.{_STRUCT}")
    return _settings(document or {}, version)


def _settings(document: Mapping[str, Any], version: Version) -> FileSettings:
    for key, value in _items(document):
        if key.lower() == _EMULATED and value is not None:
            version = server_version(
                _decode(FLAGS[_EMULATED], _as_wanted(_EMULATED, value, version))
            )
    flags = flags_of(version)
    given: dict[str, Given] = {}
    unknown: list[str] = []
    for key, value in _items(document):
        name = key.lower()
        name = _OTHER_KEYS.get(name, name)
        if name == _SOCKET_OPTIONS:
            given.update(_socket_options(value, unknown))
        elif name in _SECURITY:
            given.update(_security(name, value, flags, unknown))
        elif name == _DISCOVERY:
            for flag, item in _discovery(value, _DISCOVERY_FLAGS, _DISCOVERY, unknown):
                given[flag] = Given(_decode(FLAGS[flag], item), str(item))
                FLAGS[flag].check_supported(given[flag].value, str(item))
        elif name not in flags or name in NO_KEYS:
            unknown.append(str(key))
        elif value is not None:
            item = _as_wanted(name, value, version)
            given[name] = Given(_decode(flags[name], item), _shown(item))
    return FileSettings(given, unknown)


def _shown(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _items(mapping: Mapping[str, Any]) -> list[tuple[str, Any]]:
    """Return the items with lowercase keys last, so that `name` overrides `Name`."""
    return [(key, mapping[key]) for key in sorted(mapping, key=str.islower)]


def _as_wanted(name: str, value: Any, version: Version) -> Any:
    """Normalize a value whose type or meaning in the file differs from its flag's."""
    if name == _EMULATED and isinstance(value, float):
        return str(value)
    if name == "auto-compaction-retention" and type(value) is int and version < Version(3, 3):
        return str(value)  # hours
    if name == "log-output" and isinstance(value, str):  # a list only in 3.4
        return value.split(",") if value else []
    if name in {"initial-cluster-state", "proxy"} and value == "":
        return flags_of(version)[name].default
    if name == "v2-deprecation" and isinstance(value, str):  # etcd does not check it in a file
        return value if value in flags_of(version)[name].choices else FLAGS[name].default
    return value


def _discovery(
    value: Any, flags: Mapping[str, Any], where: str, unknown: list[str]
) -> Iterator[tuple[str, Any]]:
    """Yield the flags that `discovery-config` sets, and add other keys to `unknown`."""
    if value is None:
        return
    if not isinstance(value, dict):
        struct = "v3discovery.DiscoveryConfig"
        raise _decode_error(value, f"struct field {_STRUCT}.{where} of type {struct}")
    for key, item in _items(value):
        known = flags.get(str(key).lower())
        if isinstance(known, Mapping):
            yield from _discovery(item, known, f"{where}.{key}", unknown)
        elif known is None:
            unknown.append(f"{where}.{key}")
        elif item is not None:
            yield known, item


def _socket_options(value: Any, unknown: list[str]) -> dict[str, Given]:
    """Return the flags that `socket-options` sets, and add other keys to `unknown`."""
    if value is None:
        return {}
    if not isinstance(value, dict):
        where = f"struct field {_STRUCT}.{_SOCKET_OPTIONS} of type transport.SocketOpts"
        raise _decode_error(value, where)
    given = {}
    for key, item in _items(value):
        option = str(key).lower()
        name = f"socket-{option}"
        if name not in FLAGS:
            unknown.append(f"{_SOCKET_OPTIONS}.{key}")
        if name not in FLAGS or item is None:
            continue
        field = f"struct field SocketOpts.{_SOCKET_OPTIONS}.{option} of type bool"
        given[name] = Given(_decode_bool(FLAGS[name], item, field), str(item).lower())
    return given


def _security(
    section: str, value: Any, flags: Mapping[str, Flag], unknown: list[str]
) -> dict[str, Given]:
    """Return the flags that a TLS section sets, and add other keys to `unknown`."""
    if value is None:
        return {}
    if not isinstance(value, dict):
        where = f"struct field {_STRUCT}.{section} of type embed.securityConfig"
        raise _decode_error(value, where)
    given = {}
    for key, item in _items(value):
        name = str(key).lower()
        flag = flags.get(_SECURITY[section].get(name, ""))
        if flag is None and name in _NOT_FOR_CLIENTS and item:
            raise not_supported(f"{section}: {key}")
        if flag is None:
            unknown.append(f"{section}.{key}")
        elif item is not None:
            field = f"struct field securityConfig.{section}.{name} of type {flag.kind.go_type}"
            decode = _DECODERS.get(flag.kind, _decode_string)
            given[flag.name] = Given(decode(flag, item, field), str(item))
    return given


def _decode(flag: Flag, value: Any) -> Any:
    """Decode a file value to what `Flag.parse` would return."""
    field = f"struct field {_STRUCT}.{flag.name} of type {flag.kind.go_type}"
    return _DECODERS.get(flag.kind, _decode_string)(flag, value, field)


def _decode_string(flag: Flag, value: Any, field: str) -> Any:
    if not isinstance(value, str):
        raise _decode_error(value, field)
    _check_text(flag, value)
    if flag.kind in {Kind.URLS, Kind.OPTIONAL_URLS}:
        return _decode_urls(flag, value)
    if flag.kind in {Kind.ORIGINS, Kind.HOSTS}:
        return flag.parse(value or flag.default)
    if flag.name == "initial-cluster-state" and value not in flag.choices:
        raise ConfigError(f'unexpected clusterState "{value}"')
    try:
        return flag.parse(value)
    except ConfigError as error:
        if flag.kind is Kind.CHOICE:
            raise ConfigError(f"{flag.name}: {error}") from None
        raise


def _check_text(flag: Flag, text: str) -> None:
    if "\0" in text:  # flags cannot contain NUL, and system calls reject it
        raise ConfigError(f"{flag.name} in the configuration file has a NUL character")


def _decode_urls(flag: Flag, value: str) -> Any:
    try:
        return flag.parse(value or flag.default)
    except ConfigError as error:
        raise UrlsError(f"unexpected error setting up {flag.name}: {error}") from None


def _decode_strings(flag: Flag, value: Any, field: str) -> tuple[str, ...]:
    if not isinstance(value, list):
        raise _decode_error(value, field)
    value = ["" if item is None else item for item in value]
    for item in value:
        if not isinstance(item, str):
            raise _decode_error(item, field.replace("[]string", "string"))
        _check_text(flag, item)
    return tuple(value) or listed(flag.default)


def _decode_bool(_: Flag, value: Any, field: str) -> bool:
    if not isinstance(value, bool):
        raise _decode_error(value, field)
    return value


def _decode_number(flag: Flag, value: Any, field: str) -> int | float:
    if isinstance(value, float) and value.is_integer():
        value = int(Decimal(repr(value)))  # the digits that Go writes into the JSON
    low, high = _BOUNDS[flag.kind]
    if type(value) in {int, float} and not (isinstance(value, int) and low <= value <= high):
        raise _decode_error(value, field, show_number=True)
    if type(value) is not int:
        raise _decode_error(
            value, field, hint=_in_ns(value) if flag.kind is Kind.FLAG_DURATION else ""
        )
    return value / NS_PER_S if flag.kind is Kind.FLAG_DURATION else value


_DECODERS: dict[Kind, Callable[[Flag, Any, str], Any]] = {
    Kind.BOOL: _decode_bool,
    Kind.STRINGS: _decode_strings,
    Kind.ENDPOINTS: _decode_strings,
    **dict.fromkeys(_BOUNDS, _decode_number),
}


def _in_ns(value: Any) -> str:
    """Return a hint with the nanosecond equivalent of a duration such as `10m`."""
    try:
        return f"; write it in nanoseconds: {parse_duration_ns(str(value))}"
    except ConfigError:
        return "; write a number of nanoseconds"


def _decode_error(
    value: Any, where: str, *, show_number: bool = False, hint: str = ""
) -> ConfigError:
    text = describe_type_error(value, where, show_number=show_number)
    return ConfigError(f"error unmarshaling JSON: while decoding JSON: {text}{hint}")
