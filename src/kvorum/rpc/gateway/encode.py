"""Encodes messages as proto3 JSON, byte for byte as etcd's gateway does.

Fields have their proto names and the message's order, and default values are omitted. 64-bit
integers are strings, bytes are base64, enums are names, and there is no whitespace.

Hand-written because `google.protobuf.json_format` escapes strings differently and is slower: 8.8 µs
against 2.6 µs for a put's response, 580 µs against 430 µs for a range of 100 keys.

Source: golang/protobuf's jsonpb, as stock etcd 3.4.23 and 3.5.1 behave.
"""

from __future__ import annotations

import json
from binascii import b2a_base64
from collections.abc import Callable, Iterable
from functools import cache
from typing import Any, Final

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor

from kvorum.proto.rpc_pb2 import RangeResponse

Writer = Callable[[Any], bytes]
"""Encodes a field's value as JSON."""

_ESCAPES: Final = {
    "<": "\\u003c",
    ">": "\\u003e",
    "&": "\\u0026",
    "\u2028": "\\u2028",
    "\u2029": "\\u2029",
    "\\b": "\\u0008",
    "\\f": "\\u000c",
}
_BACKSLASH: Final = "\\\\"


def to_json(message: Any) -> bytes:
    """Encode a message as JSON."""
    parts: list[bytes] = []
    for name, is_list, is_message, key, write in _fields(message.DESCRIPTOR):
        if is_message and not is_list:
            if message.HasField(name):
                parts.append(key + write(getattr(message, name)))
            continue
        value = getattr(message, name)
        if value:
            if is_list:
                parts.append(key + b"[" + b",".join([write(item) for item in value]) + b"]")
            else:
                parts.append(key + write(value))
    return b"{" + b",".join(parts) + b"}"


def range_to_json(parts: Iterable[bytes]) -> bytes:
    """Encode a RangeResponse, given as parts that are messages themselves.

    Only the final join handles all of it, and that releases the GIL.
    """
    rest = RangeResponse()
    pieces: list[bytes] = []
    for part in parts:
        message = RangeResponse.FromString(part)
        if message.kvs:
            pieces += b",", b",".join([to_json(kv) for kv in message.kvs])
            message.ClearField("kvs")
        rest.MergeFrom(message)
    if not pieces:
        return to_json(rest)
    rest.kvs.add()  # a placeholder
    before, _, after = to_json(rest).partition(b"[{}]")
    return b"".join([before, b"[", *pieces[1:], b"]", after])


def string_to_json(text: str) -> bytes:
    """Encode a JSON string, with Go's additional escapes."""
    if not text.isascii():  # an error may quote invalid UTF-8
        text = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    written = json.dumps(text, ensure_ascii=False)
    if written.isascii() and written[1:-1].isalnum():
        return written.encode()
    # Split at escaped backslashes: a "b" after one is a letter, not an escape.
    chunks = written.split(_BACKSLASH)
    for plain, escape in _ESCAPES.items():
        chunks = [chunk.replace(plain, escape) for chunk in chunks]
    return _BACKSLASH.join(chunks).encode()


@cache
def _fields(message: Descriptor) -> tuple[tuple[str, bool, bool, bytes, Writer], ...]:
    return tuple(
        (
            field.name,
            field.is_repeated,
            field.message_type is not None,
            b'"%b":' % field.name.encode(),
            _writer(field),
        )
        for field in message.fields
    )


def _writer(field: FieldDescriptor) -> Writer:
    if field.message_type is not None:
        return to_json
    if field.enum_type is not None:
        return _enum_writer(field.enum_type)
    return _WRITERS[field.type]


def _enum_writer(enum: EnumDescriptor) -> Writer:
    names = {
        number: b'"%b"' % value.name.encode() for number, value in enum.values_by_number.items()
    }

    def write(number: int) -> bytes:
        return names.get(number) or b"%d" % number

    return write


def _write_quoted(number: int) -> bytes:
    return b'"%d"' % number


def _write_number(number: int) -> bytes:
    return b"%d" % number


def _write_bool(value: bool) -> bytes:
    return b"true" if value else b"false"


def _write_bytes(value: bytes) -> bytes:
    return b'"%b"' % b2a_base64(value, newline=False)


_WRITERS: Final[dict[int, Writer]] = {
    FieldDescriptor.TYPE_BOOL: _write_bool,
    FieldDescriptor.TYPE_BYTES: _write_bytes,
    FieldDescriptor.TYPE_INT32: _write_number,
    FieldDescriptor.TYPE_INT64: _write_quoted,
    FieldDescriptor.TYPE_STRING: string_to_json,
    FieldDescriptor.TYPE_UINT32: _write_number,
    FieldDescriptor.TYPE_UINT64: _write_quoted,
}
