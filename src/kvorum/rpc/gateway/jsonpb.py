"""Decodes proto3 JSON into messages, as etcd's gateway does before 3.6.

A field matches its proto name or its lowerCamelCase name, which wins if both are present. Unknown
fields are ignored, and null means absent. Integers may be strings, enums names or numbers, and
bytes base64 or an array of numbers. In a oneof, the last field in the message's order wins.

Source: golang/protobuf's jsonpb, as stock etcd 3.4.23 and 3.5.1 behave.
"""

import json
import re
from collections.abc import Callable
from functools import cache
from typing import Any, Final

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor

from kvorum.errors import KvorumError
from kvorum.golang.json_syntax import fault, whole_fault
from kvorum.golang.quote import quote
from kvorum.rpc.gateway.base64 import from_base64

_WHITESPACE: Final = re.compile(r"[ \t\r\n]*")
_INTEGER: Final = re.compile(r"-?[0-9]+")
_INTEGER_CHARS_MAX: Final = 20
"""Length of the longest integer that a field can hold."""
_OBJECT: Final = "map[string]json.RawMessage"
_LIST: Final = "[]json.RawMessage"
TOO_DEEP: Final = "exceeded max depth"

Reader = Callable[[Any], Any]
"""Converts a parsed JSON value to a field's value."""


class JsonError(KvorumError):
    """The body is not a valid request message; the text is Go's."""


class Number(str):
    """A JSON number, kept as its source text."""

    __slots__ = ()


class _ConstantError(ValueError):
    """NaN or Infinity, which Python's parser accepts but JSON forbids."""


def _refuse_constant(name: str) -> None:
    raise _ConstantError(name)


_parse = json.JSONDecoder(
    parse_int=Number, parse_float=Number, parse_constant=_refuse_constant
).raw_decode
_parse_pairs = json.JSONDecoder(
    parse_int=Number,
    parse_float=Number,
    parse_constant=_refuse_constant,
    object_pairs_hook=tuple,
).raw_decode


def parse_first(text: str, *, pairs: bool = False) -> Any:
    """Parse the first JSON value of `text`. Return None for null or blank input.

    Args:
        text: decoded with `surrogateescape`.
        pairs: return objects as tuples of pairs, so that duplicate keys are visible.

    Raises:
        JsonError
    """
    start = _skip_space(text, 0)
    if start == len(text):
        return None
    try:
        return (_parse_pairs if pairs else _parse)(text, start)[0]
    except json.JSONDecodeError, _ConstantError:
        raise JsonError(fault(text[start:])) from None
    except RecursionError:
        raise JsonError(TOO_DEEP) from None


def _skip_space(text: str, at: int) -> int:
    match = _WHITESPACE.match(text, at)
    assert match is not None
    return match.end()


def read_message(kind: Any, value: Any, *, names_before_35: bool = False) -> Any:
    """Build a message from a parsed JSON value.

    Args:
        kind: the message class.
        value: the result of `parse_first`; None gives an empty message.
        names_before_35: use the enum error texts of etcd 3.4 and older.

    Raises:
        JsonError
    """
    message = kind()
    if value is not None:
        try:
            _fill(message, value, names_before_35)
        except RecursionError:
            raise JsonError(TOO_DEEP) from None
    return message


def _fill(message: Any, value: Any, names_before_35: bool) -> None:
    if type(value) is not dict:
        raise _mismatch(value, _OBJECT)
    for name, json_name, field, reader in _fields(message.DESCRIPTOR, names_before_35):
        # `value` itself marks an absent JSON name, because an explicit null also wins.
        field_value = value.get(json_name, value) if json_name != name else value
        if field_value is value:
            field_value = value.get(name)
        if field_value is None:
            continue
        if field.is_repeated:
            _fill_list(getattr(message, name), field, reader, field_value, names_before_35)
        elif field.message_type is not None:
            # Setting this field clears an earlier field of the same oneof.
            part = getattr(message, name)
            part.SetInParent()
            _fill(part, field_value, names_before_35)
        else:
            setattr(message, name, reader(field_value))


def _fill_list(
    target: Any, field: FieldDescriptor, reader: Reader, items: Any, names_before_35: bool
) -> None:
    if type(items) is not list:
        raise _mismatch(items, _LIST)
    if field.message_type is None:
        target.extend([reader(item) for item in items])
        return
    for item in items:
        part = target.add()
        if item is not None:
            _fill(part, item, names_before_35)


@cache
def _fields(
    message: Descriptor, names_before_35: bool
) -> tuple[tuple[str, str, FieldDescriptor, Reader], ...]:
    return tuple(
        (field.name, field.json_name, field, _reader(field, names_before_35))
        for field in message.fields
    )


def _reader(field: FieldDescriptor, names_before_35: bool) -> Reader:
    if field.enum_type is not None:
        return _enum_reader(field.enum_type, names_before_35)
    return _READERS.get(field.type, _read_nothing)


def _read_nothing(_value: Any) -> Any:
    raise AssertionError("a message field has no scalar reader")


def _integer_reader(go_type: str, low: int, high: int) -> Reader:
    def read(value: Any) -> int:
        if type(value) is str:
            value = _unquoted(value)
        if value is None:
            return 0
        if type(value) is not Number:
            raise _mismatch(value, go_type)
        if len(value) <= _INTEGER_CHARS_MAX and _INTEGER.fullmatch(value):
            number = int(value)
            if low <= number <= high:
                return number
        raise _mismatch(value, go_type, f"number {value}")

    return read


def _unquoted(text: str) -> Any:
    """Parse a number that is written as a string."""
    if text.isascii() and text.isdigit() and (text[0] != "0" or text == "0"):
        return Number(text)  # by far the usual case
    try:
        value, end = _parse(text, _skip_space(text, 0))
    except json.JSONDecodeError, _ConstantError, RecursionError:
        raise JsonError(whole_fault(text)) from None
    if _skip_space(text, end) < len(text):
        raise JsonError(whole_fault(text))
    return value


def _enum_reader(enum: EnumDescriptor, names_before_35: bool) -> Reader:
    # Protobuf's own mapping ends a name at a NUL, and fails on a lone surrogate.
    numbers = {value.name: int(value.number) for value in enum.values}
    go_name = enum.full_name
    if names_before_35 and enum.containing_type is not None:
        go_name = f"{enum.containing_type.full_name}_{enum.name}"
    read_number = _integer_reader(
        go_name if names_before_35 else "protoreflect.EnumNumber", -(2**31), 2**31 - 1
    )

    def read(value: Any) -> int:
        if type(value) is not str:
            return int(read_number(value))
        known = numbers.get(value)
        if known is None:
            # Newer versions include the JSON quotes in the quoted text.
            shown = quote(value if names_before_35 else f'"{value}"')
            raise JsonError(f"unknown value {shown} for enum {go_name}")
        return known

    return read


def _read_bool(value: Any) -> bool:
    if value is None:
        return False
    if type(value) is not bool:
        raise _mismatch(value, "bool")
    return value


def _read_string(value: Any) -> str:
    if value is None:
        return ""
    if type(value) is not str:
        raise _mismatch(value, "string")
    if not value.isascii():
        # Lone surrogates cannot be encoded; Go substitutes U+FFFD.
        return value.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace")
    return str(value)


_read_octet: Final = _integer_reader("uint8", 0, 255)


def _read_bytes(value: Any) -> bytes:
    if type(value) is str:
        try:
            return from_base64(value)
        except ValueError as error:
            raise JsonError(str(error)) from None
    if value is None:
        return b""
    if type(value) is not list:
        raise _mismatch(value, "[]uint8")
    for item in value:
        if type(item) is str:
            raise _mismatch(item, "uint8")
    return bytes([_read_octet(item) for item in value])


_READERS: Final[dict[int, Reader]] = {
    FieldDescriptor.TYPE_BOOL: _read_bool,
    FieldDescriptor.TYPE_BYTES: _read_bytes,
    FieldDescriptor.TYPE_INT32: _integer_reader("int32", -(2**31), 2**31 - 1),
    FieldDescriptor.TYPE_INT64: _integer_reader("int64", -(2**63), 2**63 - 1),
    FieldDescriptor.TYPE_STRING: _read_string,
    FieldDescriptor.TYPE_UINT32: _integer_reader("uint32", 0, 2**32 - 1),
    FieldDescriptor.TYPE_UINT64: _integer_reader("uint64", 0, 2**64 - 1),
}

_KINDS: Final = {
    bool: "bool",
    dict: "object",
    list: "array",
    Number: "number",
    str: "string",
    type(None): "null",
}


def _mismatch(value: Any, go_type: str, shown: str = "") -> JsonError:
    shown = shown or _KINDS[type(value)]
    return JsonError(f"json: cannot unmarshal {shown} into Go value of type {go_type}")
