"""The file of `kvorum keys export`: a JSON list with one key per line, sorted.

    [
    {"key": "/config/app", "value": "text"},
    {"key_base64": "/w==", "value_base64": "gAE="}
    ]

It has no revision and no time, so that it changes only with the keys.
"""

import json
from base64 import b64decode, b64encode
from typing import Final

from kvorum.errors import ConfigError
from kvorum.ops.keys.names import format_key

FILE_BYTES_MAX: Final = 256 << 20
"""An import holds the whole file in memory, several times over while it parses it."""

_BASE64: Final = "_base64"
_FIELDS: Final = ("key", "value", f"key{_BASE64}", f"value{_BASE64}")


def format_entry(key: bytes, value: bytes) -> str:
    """Return a key's line, without the comma."""
    return json.dumps(dict([_field("key", key), _field("value", value)]), ensure_ascii=False)


def _field(name: str, data: bytes) -> tuple[str, str]:
    try:
        return name, data.decode()
    except UnicodeDecodeError:
        return name + _BASE64, b64encode(data).decode()


def parse_export(content: bytes, name: str) -> dict[bytes, bytes]:
    """Return the keys and values of a file, whose entries may have any order and layout.

    Raises:
        ConfigError: it is invalid. The message names the line or the key.
    """
    try:
        # Tuples keep a repeated field, and tell an object from a list.
        entries = json.loads(content, object_pairs_hook=tuple, parse_int=float)
    except json.JSONDecodeError as error:
        place = f"line {error.lineno}, column {error.colno}"
        raise ConfigError(f"{name}: {place}: invalid JSON: {error.msg}") from None
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ConfigError(f"{name}: line {line}: not UTF-8; save the file as UTF-8") from None
    except RecursionError:
        entries = None
    if not isinstance(entries, list):
        raise ConfigError(f'{name}: expected a list like [{{"key": "/a", "value": "text"}}]')
    pairs: dict[bytes, bytes] = {}
    key = b""
    for number, entry in enumerate(entries, 1):
        previous, key = key, b""
        try:
            key = _read_field(entry, "key")
            value = _read_field(entry, "value")
            if not key:
                raise ValueError("the key is empty")
            if len(entry) > 2:
                unknown = next(field for field, _ in entry if field not in _FIELDS)
                raise ValueError(f"unknown field {json.dumps(unknown[:40])}")
            if key in pairs:
                raise ValueError("it is in the file twice")
        except ValueError as error:
            after = f", after the key {format_key(previous)}" if previous else ""
            place = f"key {format_key(key)}" if key else f"entry {number}{after}"
            raise ConfigError(f"{name}: {place}: {error}") from None
        pairs[key] = value
    return pairs


def _read_field(entry: object, name: str) -> bytes:
    """Return the bytes of `name` or its Base64 form. Raises ValueError."""
    fields = entry if isinstance(entry, tuple) else ()
    given = [(field, text) for field, text in fields if field in {name, name + _BASE64}]
    if len(given) != 1:
        raise ValueError(f'expected an object with one field "{name}" or "{name}{_BASE64}"')
    ((field, text),) = given
    if not isinstance(text, str):
        raise ValueError(f'"{field}" must be a string in quotes')
    try:
        return text.encode() if field == name else b64decode(text, validate=True)
    except ValueError:
        raise ValueError(f'"{field}" is not {"Unicode" if field == name else "Base64"}') from None
