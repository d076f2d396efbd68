"""Encodes messages as proto3 JSON, byte for byte as etcd's gateway does.

Fields have their proto names and the message's order, and default values are omitted. 64-bit
integers are strings, bytes are base64, enums are names, and there is no whitespace.

Hand-written because `google.protobuf.json_format` escapes strings differently and is slower: 8.8 µs
against 2.6 µs for a put's response, 580 µs against 430 µs for a range of 100 keys.

Source: golang/protobuf's jsonpb, as stock etcd 3.4.23 and 3.5.1 behave.
"""

import json
from binascii import b2a_base64
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Any, Final

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor
from google.protobuf.message_factory import GetMessageClass

from kvorum.proto.strict import BYTES
from kvorum.proto.wire import read_varint
from kvorum.runtime.clock import monotonic_s
from kvorum.server.scheduling.time_budget import STEP_S, next_turn

Writer = Callable[[Any], bytes]
"""Encodes a field's value as JSON."""

STEP_BYTES: Final = 16 * 1024
"""Protobuf bytes that `json_chunks` converts at a time: 4 ms for the smallest keys."""
_FIELD_HEAD_BYTES_MAX: Final = 15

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


async def to_json_in_steps(kind: Any, parts: Iterable[bytes | memoryview]) -> list[bytes]:
    """Collect `json_chunks` in short steps, which `server.scheduling.time_budget` schedules."""
    chunks: list[bytes] = []
    steps = json_chunks(kind, parts)
    while True:
        await next_turn()
        until_s = monotonic_s() + STEP_S
        for chunk in steps:
            if chunk:
                chunks.append(chunk)
            if monotonic_s() > until_s:
                break
        else:
            return chunks


def json_chunks(kind: Any, parts: Iterable[bytes | memoryview]) -> Iterator[bytes]:
    """Yield the JSON of a `kind` message in chunks, each after a bounded amount of work.

    Args:
        kind: the message class.
        parts: its protobuf encoding. Each part consists of whole fields.
    """
    runs: dict[int, list[memoryview]] = {}
    for part in parts:
        for number, run in _runs(memoryview(part)):
            runs.setdefault(number, []).append(run)
            yield b""  # lets the caller pause
    yield b"{"
    comma = b""
    for name, is_list, is_message, key, write in _fields(kind.DESCRIPTOR):
        field = kind.DESCRIPTOR.fields_by_name[name]
        field_runs = runs.get(field.number, [])
        if len(field_runs) > 1 and not is_list:
            field_runs = [memoryview(b"".join(field_runs))]  # the library merges them
        before = comma + key + (b"[" if is_list else b"")
        for run in field_runs:
            _, start, end = _field_at(run, 0)
            # A run that is one large submessage is converted in chunks too.
            if is_message and STEP_BYTES < end == len(run):
                yield before
                yield from json_chunks(GetMessageClass(field.message_type), [run[start:]])
            elif (value := getattr(kind.FromString(bytes(run)), name)) or is_message:
                yield before + (b",".join(map(write, value)) if is_list else write(value))
            else:
                continue
            before = comma = b","
        if is_list and before == b",":  # an item was written, and with it the opening bracket
            yield b"]"
    yield b"}"


def json_of_parts(kind: Any, parts: Iterable[bytes], size: int) -> Iterator[bytes]:
    """Do what `json_chunks` does, but take each part only when it is needed.

    The fields must be in order. A part may also end after the length of a nested message.
    """
    return _PartReader(parts).message(kind, size)


class _PartReader:
    def __init__(self, parts: Iterable[bytes]) -> None:
        self._parts = filter(None, parts)
        self._rest = memoryview(b"")

    def message(self, kind: Any, size: int) -> Iterator[bytes]:
        """Yield the JSON of the next `size` bytes."""
        writers = {field[0]: field[1:] for field in _fields(kind.DESCRIPTOR)}
        last_number, list_end = 0, b""
        yield b"{"
        while size:
            self._rest = self._rest or memoryview(next(self._parts))
            number, start, end = _field_at(self._rest, 0)
            field = kind.DESCRIPTOR.fields_by_number[number]
            is_list, _, key, write = writers[field.name]
            if number == last_number:
                yield b","
            else:
                yield list_end + (b"," if last_number else b"") + key + (b"[" if is_list else b"")
                last_number, list_end = number, b"]" if is_list else b""
            if end > len(self._rest):  # a submessage that continues in the next parts
                self._rest, size = self._rest[start:], size - end
                yield from self.message(GetMessageClass(field.message_type), end - start)
            else:
                _, run = next(_runs(self._rest[:size]))
                self._rest, size = self._rest[len(run) :], size - len(run)
                value = getattr(kind.FromString(bytes(run)), field.name)
                yield b",".join(map(write, value)) if is_list else write(value)
        yield list_end + b"}"


def _runs(data: memoryview) -> Iterator[tuple[int, memoryview]]:
    """Split a message into runs of one field number: up to `STEP_BYTES`, or a single field."""
    start = offset = current = 0
    while offset < len(data):
        number, _, end = _field_at(data, offset)
        if offset and (number != current or end - start > STEP_BYTES):
            yield current, data[start:offset]
            start = offset
        current, offset = number, end
    if data:
        yield current, data[start:]


def _field_at(data: memoryview, offset: int) -> tuple[int, int, int]:
    """Return a field's number, and the start and end of its content. No fixed-width types occur."""
    head = bytes(data[offset : offset + _FIELD_HEAD_BYTES_MAX])
    tag, size = read_varint(head, 0)
    value, size = read_varint(head, size)
    return tag >> 3, offset + size, offset + size + (value if tag & 7 == BYTES else 0)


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
    """Return `(name, is_list, is_message, JSON key, writer)` for each field."""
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
