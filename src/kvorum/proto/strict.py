"""A protobuf parser that matches stock's generated ones, errors and their texts included.

The protobuf library gives no error details, treats a field of the wrong wire type as unknown,
merges a repeated oneof, and stops at a depth of 100. Stock does none of that. This parser is 100
times slower, so it only runs where the library fails or may differ.

Source: gogo/protobuf's generated Unmarshal methods, by the responses of stock etcd 3.5.1.
"""

import re
from collections.abc import Iterator
from functools import cache
from itertools import repeat
from typing import Any, Final

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.errors import DecodeError
from kvorum.proto.wire import UINT64_MASK, delimited, to_signed, varint

VARINT, FIXED64, BYTES, GROUP, END_GROUP, FIXED32 = range(6)
VARINT_BITS_MAX: Final = 64
CHECKED_FIELDS_MAX: Final = 4096
"""The fields that `fault` checks: about 5 ms. An anonymous request can have a million."""
STEP_BYTES: Final = 8 * 1024
"""A step of `merge_in_steps`: 1 ms for the smallest fields."""
GROUPS_MAX: Final = 4096
"""Groups that `merge_in_steps` accepts, at 3 µs each. No version of the API has one."""
_EOF: Final = "unexpected EOF"
_OVERFLOW: Final = "proto: integer overflow"

_WIRE_TYPES: Final = {
    FieldDescriptor.TYPE_STRING: BYTES,
    FieldDescriptor.TYPE_BYTES: BYTES,
    FieldDescriptor.TYPE_MESSAGE: BYTES,
}


def parse(kind: Any, data: bytes) -> Any:
    """Parse `data` as a message of class `kind`, with the library if it can.

    Raises:
        DecodeError: with the first error that stock's parser would report.
    """
    try:
        return kind.FromString(data)
    except ProtobufDecodeError:
        return read(kind, data)


def read(kind: Any, data: bytes) -> Any:
    """Parse `data` as stock does, dropping unknown fields."""
    message = kind()
    _read(kind.DESCRIPTOR, data, message, fuel=repeat(None))
    return message


def fault(kind: Any, data: bytes) -> str | None:
    """Return stock's parse error for `data` as a message of class `kind`, or None.

    Only the first `CHECKED_FIELDS_MAX` fields are checked. For the rest the library decides, which
    affects at most an error text: the Raft entry gets what the library parsed.
    """
    try:
        _read(kind.DESCRIPTOR, data, into=None, fuel=repeat(None, CHECKED_FIELDS_MAX))
    except StopIteration:
        return None
    except DecodeError as found:
        return str(found)
    return None


def has_many_fields(data: bytes) -> bool:
    """Return whether a message has more than `CHECKED_FIELDS_MAX` fields, nested ones aside."""
    offset, end, fuel = 0, len(data), repeat(None, CHECKED_FIELDS_MAX)
    try:
        while offset < end:
            next(fuel)
            tag, offset = _varint(data, offset, end)
            offset = _skip(tag & 7, data, offset, end, fuel)
    except StopIteration:
        return True
    except DecodeError:
        pass  # the library stops here too
    return False


@cache
def _short_fields() -> re.Pattern[bytes]:
    """Return a pattern for a run of short fields, which it skips 20 times faster than a loop."""
    rest = rb"[\x80-\xff]{0,8}[\0-\x7f]"  # of a varint
    sized = [rb"\x%02x.{%d}" % (size, size) for size in range(32)]
    sized += [rb"\x%02x\x80{0,8}\0.{%d}" % (size | 0x80, size) for size in range(32)]
    contents = {
        BYTES: b"(?:%b)" % b"|".join(sized),
        VARINT: rb"(?:[\0-\x7f]|[\x80-\xff]%b)" % rest,
        FIXED32: b".{4}",
        FIXED64: b".{8}",
    }
    fields = [
        b"[%b]%b%b" % (re.escape(bytes(range(low + wire_type, low + 0x80, 8))), tag_rest, content)
        for low, tag_rest in ((0, b""), (0x80, rest))
        for wire_type, content in contents.items()
    ]
    return re.compile(b"(?:%b)+" % b"|".join(fields), re.DOTALL)


def merge_in_steps(into: Any, data: bytes, step_bytes: int = STEP_BYTES) -> Iterator[None]:
    """Do what `into.MergeFromString(data)` does, yielding after about every `step_bytes`.

    This only finds the boundaries of fields. The library parses the slices between them, so the
    result and the errors are its own, except that more than `GROUPS_MAX` groups are an error.
    """
    root, skip_short = type(into), _short_fields().match
    outer: list[tuple[Any, int, bytes]] = []
    """The enclosing messages, their ends, and the tags that lead from each to the next."""

    def merge(fields: bytes) -> None:
        if outer:  # the library limits the depth, so it must also see them at their depth
            nested = fields
            for _, _, tag in reversed(outer):
                nested = delimited(tag, nested)
            root.FromString(nested)  # raises if they are too deep
        into.MergeFromString(fields)

    # `data[start:offset]` is scanned, and not merged yet. A slice cannot end inside a group.
    start = offset = open_groups = group_tags = 0
    end, yield_at = len(data), step_bytes
    while offset < end or outer:
        if offset >= end:
            merge(data[start:end])
            start = offset = end
            open_groups = 0
            into, end, _ = outer.pop()
            yield
            continue
        if offset >= yield_at or (offset - start >= step_bytes and not open_groups):
            if not open_groups:
                merge(data[start:offset])
                start = offset
            yield_at = offset + step_bytes
            yield
        if short_run := skip_short(data, offset, min(end, yield_at)):
            offset = short_run.end()
            continue
        try:
            tag, after_tag = _varint(data, offset, end)
            if tag & 7 in {GROUP, END_GROUP}:
                open_groups += 1 if tag & 7 == GROUP else -1
                offset, group_tags = after_tag, group_tags + 1
                if group_tags > 2 * GROUPS_MAX:
                    raise ProtobufDecodeError("proto: too many unknown groups")
                continue
            offset = _skip(tag & 7, data, after_tag, end, fuel=repeat(None))
        except DecodeError:
            offset = end  # the library fails at this field too
            continue
        # Only a submessage that is larger than a step has to be entered.
        if offset - after_tag <= step_bytes or tag & 7 != BYTES or open_groups:
            continue
        field = into.DESCRIPTOR.fields_by_number.get(tag >> 3) if tag < 1 << 32 else None
        if field is not None and field.message_type is not None:
            content = _varint(data, after_tag, end)[1]
            # With a size of 0, of the same width, the library creates the submessage.
            merge(data[start:after_tag] + b"\x80" * (content - after_tag - 1) + b"\0")
            outer.append((into, end, varint(tag)))
            into = getattr(into, field.name)[-1] if field.is_repeated else getattr(into, field.name)
            # Descend: the field that was just skipped is now the message to walk through.
            end = offset
            start = offset = content
            yield
    merge(data[start:end])


def _read(message: Descriptor, data: bytes, into: Any, fuel: Iterator[None]) -> None:
    """Validate the fields in `data`, and set them on `into` unless that is None.

    Raises:
        StopIteration: `fuel`, of which each field consumes an item, is exhausted.
    """
    offset, end = 0, len(data)
    outer: list[tuple[Descriptor, Any, int]] = []
    """The enclosing messages and their ends. Iterative, to avoid the recursion limit."""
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
    """Return the submessage to parse a field into; None if the caller only validates."""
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
    if message is None:  # the caller only validates
        return
    meant = _number(field, value) if isinstance(value, int) else _text(field, value)
    if field.is_repeated:
        getattr(message, field.name).append(meant)
    else:
        setattr(message, field.name, meant)


def _number(field: FieldDescriptor, value: int) -> int:
    """Convert a varint to its field's type, truncating it to the low bits."""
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
        # Stock accepts it, but a `str` cannot hold it.
        raise DecodeError(f"proto: field {go_name(field.name)} is not valid UTF-8") from None


def _skip(wire_type: int, data: bytes, offset: int, end: int, fuel: Iterator[None]) -> int:
    """Return the offset after an unknown field. Any end-group tag ends a group."""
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
    """Return Go's generated name of a field: `range_end` is `RangeEnd`."""
    return "".join(part[:1].upper() + part[1:] for part in name.split("_"))
