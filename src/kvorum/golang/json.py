r"""JSON as Go's encoding/json writes etcd's structs.

Protobuf messages become objects with the fields under the names of the `.proto` text; fields that
are zero are left out; bytes are base64, enums numbers; `<`, `>` and `&` are written as `\u003c` and
so on. Fields are ordered by number, which in all responses is Go's order of declaration.

Source: Go 1.16 encoding/json; gogo/protobuf's struct tags, as stock etcdctl 3.5.1 prints them.
"""

import json
import re
from binascii import b2a_base64
from collections.abc import Callable, Iterable, Mapping
from functools import cache, partial
from operator import attrgetter
from typing import Any

from google.protobuf.message import Message

from kvorum.errors import DecodeError

_ESCAPED = re.compile('[\x00-\x1f"\\\\<>&\u2028\u2029\ud800-\udfff]')
_SHORT = {'"': '\\"', "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t"}


def encode(value: Any) -> str:
    """Encode None, a bool, int, str, bytes or message, or a mapping or sequence of those."""
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return str(value)
    if isinstance(value, str):
        return encode_string(value)
    if isinstance(value, bytes):
        return _encode_bytes(value)
    if isinstance(value, Message):
        return _encode_message(value)
    if isinstance(value, Mapping):
        return "{" + ",".join(f"{encode_string(k)}:{encode(v)}" for k, v in value.items()) + "}"
    return _encode_list(encode, value)


def dumps(value: Any) -> bytes:
    """Encode as UTF-8, for records that members store, compare and hash as bytes."""
    return encode(value).encode()


def encode_string(text: str) -> str:
    return f'"{_ESCAPED.sub(_escape, text)}"'


def _escape(match: re.Match[str]) -> str:
    character = match[0]
    short = _SHORT.get(character)
    if short is not None:
        return short
    if "\ud800" <= character <= "\udfff":
        return "\\ufffd"  # a lone surrogate stands for a byte that is not UTF-8
    return f"\\u{ord(character):04x}"


def _encode_bytes(value: bytes) -> str:
    return f'"{b2a_base64(value, newline=False).decode()}"'


def _encode_list(encode_item: Callable[[Any], str], items: Iterable[Any]) -> str:
    return f"[{','.join(map(encode_item, items))}]"


def _encode_message(message: Message) -> str:
    members = []
    for name, has_presence, before, encode_value, after in _layouts(message.DESCRIPTOR):
        value = getattr(message, name)
        if message.HasField(name) if has_presence else value:
            members.append(f"{before}{encode_value(value)}{after}")
    return f"{{{','.join(members)}}}"


@cache
def _layouts(descriptor: Any) -> list[tuple[str, bool, str, Callable[[Any], str], str]]:
    """Return each field's name, whether it can be set to zero explicitly, and its `_layout`."""
    fields = sorted(descriptor.fields, key=attrgetter("number"))
    return [(field.name, field.has_presence, *_layout(field)) for field in fields]


def _layout(field: Any) -> tuple[str, Callable[[Any], str], str]:
    """Return the text before a field's value, the value's encoder, and the text after it."""
    encoders: dict[int, Callable[[Any], str]] = {
        field.TYPE_BOOL: encode,
        field.TYPE_STRING: encode_string,
        field.TYPE_BYTES: _encode_bytes,
        field.TYPE_MESSAGE: _encode_message,
    }
    encode_value = encoders.get(field.type, str)
    if field.is_repeated:
        encode_value = partial(_encode_list, encode_value)
    if field.containing_oneof is None:
        return f'"{field.name}":', encode_value, ""
    # gogo wraps the set field in one named after the oneof.
    return f'"{field.containing_oneof.name.capitalize()}":{{"{field.name}":', encode_value, "}"


def fields_of(message: Message) -> dict[str, Any]:
    """Return the fields of a message that are not zero, by name."""
    return {field.name: value for field, value in message.ListFields()}


def loads_object(data: bytes | str, what: str) -> dict[str, Any]:
    """Decode a JSON object; integers stay exact up to any size.

    Raises:
        DecodeError: not JSON, or not an object. `what` names the record in the text.
    """
    try:
        value = json.loads(data)
    except ValueError as error:  # covers UnicodeDecodeError and JSONDecodeError
        raise DecodeError(f"{what} is not JSON: {error}") from None
    except RecursionError:
        raise DecodeError(f"{what} is nested too deeply") from None
    if not isinstance(value, dict):
        raise DecodeError(f"{what} is not a JSON object")
    return value
