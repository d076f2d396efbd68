"""Reads messages as stock's generated parsers do, faults and their texts included.

The protobuf library says only that it could not parse, takes a field of the wrong wire type for an
unknown one, merges a oneof that comes twice, and stops where messages are nested 100 deep. Stock
does none of it. This is used where the library refuses or is in doubt: it takes 100 times as long.

Source: gogo/protobuf's generated Unmarshal methods, by what stock etcd 3.5.1 answered.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import repeat
from typing import Any, Final

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.errors import DecodeError
from kvorum.proto.wire import UINT64_MASK, to_signed

VARINT, FIXED64, BYTES, GROUP, END_GROUP, FIXED32 = range(6)
VARINT_BITS_MAX: Final = 64
CHECKED_FIELDS_MAX: Final = 4096
"""Fields that `fault` looks at, about 5 ms. A request can have a million, and needs no login."""
_EOF: Final = "unexpected EOF"
_OVERFLOW: Final = "proto: integer overflow"

_WIRE_TYPES: Final = {
    FieldDescriptor.TYPE_STRING: BYTES,
    FieldDescriptor.TYPE_BYTES: BYTES,
    FieldDescriptor.TYPE_MESSAGE: BYTES,
}


def parse(kind: Any, data: bytes) -> Any:
    """`data` as a message of the class `kind`, by the library where that can read it.

    Raises:
        DecodeError: with the first fault, in the order in which stock's parsers meet them.
    """
    try:
        return kind.FromString(data)
    except ProtobufDecodeError:
        return read(kind, data)


def read(kind: Any, data: bytes) -> Any:
    """As `parse`, but always as stock does. Fields that are not known are left out."""
    message = kind()
    _read(kind.DESCRIPTOR, data, message, repeat(None))
    return message


def fault(kind: Any, data: bytes) -> str | None:
    """What is wrong with `data` as a message of the class `kind`; None: nothing.

    Only the first `CHECKED_FIELDS_MAX` fields are checked. The library's verdict stands for the
    rest: it decides the text of an error at most, since the log gets what the library has read.
    """
    try:
        _read(kind.DESCRIPTOR, data, None, repeat(None, CHECKED_FIELDS_MAX))
    except StopIteration:
        return None
    except DecodeError as found:
        return str(found)
    return None


def _read(message: Descriptor, data: bytes, into: Any, fuel: Iterator[None]) -> None:
    """Check the fields in `data`, and add them to `into` unless that is None.

    Raises:
        StopIteration: `fuel`, of which each field takes an item, has run out.
    """
    offset, end = 0, len(data)
    outer: list[tuple[Descriptor, Any, int]] = []
    """The messages around this one, and where they end. No recursion: Python's has a limit."""
    while offset < end or outer:
        if offset == end:
            message, into, end = outer.pop()
            continue
        next(fuel)
        tag, offset = _varint(data, offset, end)
        number, wire_type = tag >> 3, tag & 7
        if wire_type == END_GROUP:
            raise DecodeError(f"proto: {message.name}: wiretype end group for non-group")
        if number == 0 or number >= 1 << 31:
            text = f"proto: {message.name}: illegal tag {number} (wire type {wire_type})"
            raise DecodeError(text)
        field = message.fields_by_number.get(number)
        if field is None:
            offset = _skip(wire_type, data, offset, end, fuel)
            continue
        wanted = _WIRE_TYPES.get(field.type, VARINT)
        packed = field.is_repeated and wanted == VARINT and wire_type == BYTES
        if wire_type != wanted and not packed:
            text = f"proto: wrong wireType = {wire_type} for field {go_name(field.name)}"
            raise DecodeError(text)
        if wire_type == VARINT:
            value, offset = _varint(data, offset, end)
            _set(into, field, value)
            continue
        size, offset = _varint(data, offset, end)
        stop = offset + size
        if stop > end:
            raise DecodeError(_EOF)
        if field.message_type is not None:
            outer.append((message, into, end))
            message, into, end = field.message_type, _part(into, field), stop
        elif packed:
            while offset < stop:
                next(fuel)
                value, offset = _varint(data, offset, stop)
                _set(into, field, value)
        else:
            _set(into, field, data[offset:stop])
            offset = stop


def _part(message: Any, field: FieldDescriptor) -> Any:
    """The message in a field of `message`, to be read into."""
    if message is None:
        return None
    if field.is_repeated:
        return getattr(message, field.name).add()
    if field.containing_oneof is not None:
        message.ClearField(field.name)  # the last one counts
    part = getattr(message, field.name)
    part.SetInParent()
    return part


def _set(message: Any, field: FieldDescriptor, value: int | bytes) -> None:
    if message is None:
        return
    meant = _number(field, value) if isinstance(value, int) else _text(field, value)
    if field.is_repeated:
        getattr(message, field.name).append(meant)
    else:
        setattr(message, field.name, meant)


def _number(field: FieldDescriptor, value: int) -> int:
    """What a varint stands for. Of one that is too long for its field the low bits count."""
    if field.type == FieldDescriptor.TYPE_BOOL:
        return value != 0
    if field.type == FieldDescriptor.TYPE_UINT64:
        return value
    if field.type == FieldDescriptor.TYPE_UINT32:
        return value & 0xFFFF_FFFF
    if field.type == FieldDescriptor.TYPE_INT64:
        return to_signed(value)
    assert field.type in {FieldDescriptor.TYPE_INT32, FieldDescriptor.TYPE_ENUM}, field.full_name
    return (value & 0xFFFF_FFFF ^ 1 << 31) - (1 << 31)


def _text(field: FieldDescriptor, value: bytes) -> bytes | str:
    if field.type == FieldDescriptor.TYPE_BYTES:
        return value
    try:
        return value.decode()
    except UnicodeDecodeError:
        # Stock takes it, but no `str` can have it.
        raise DecodeError(f"proto: field {go_name(field.name)} is not valid UTF-8") from None


def _skip(wire_type: int, data: bytes, offset: int, end: int, fuel: Iterator[None]) -> int:
    """The offset behind a field that is not known. A group ends with any end of a group."""
    depth = 0
    while True:
        if wire_type == VARINT:
            offset = _varint(data, offset, end)[1]
        elif wire_type == BYTES:
            size, offset = _varint(data, offset, end)
            offset += size
        elif wire_type == GROUP:
            depth += 1
        elif wire_type == END_GROUP:
            depth -= 1
        elif wire_type in {FIXED64, FIXED32}:
            offset += 8 if wire_type == FIXED64 else 4
        else:
            raise DecodeError(f"proto: illegal wireType {wire_type}")
        if offset > end:
            raise DecodeError(_EOF)
        if depth == 0:
            return offset
        next(fuel)
        tag, offset = _varint(data, offset, end)
        wire_type = tag & 7


def _varint(data: bytes, offset: int, end: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        if shift >= VARINT_BITS_MAX:
            raise DecodeError(_OVERFLOW)
        if offset >= end:
            raise DecodeError(_EOF)
        byte = data[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value & UINT64_MASK, offset
        shift += 7


def go_name(name: str) -> str:
    """The name that Go's generator gives a field: `range_end` is `RangeEnd`."""
    return "".join(part[:1].upper() + part[1:] for part in name.split("_"))
