"""Range request and response encoding without the slow-to-import message classes.

Source: kvorum/proto/rpc.proto, kv.proto; the protobuf encoding specification.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

BY_HAND_BYTES_MAX = 64 * 1024
"""Above this size, importing and using the message classes is faster."""

_REQUEST_FIELDS = {
    "key": 1,
    "range_end": 2,
    "limit": 3,
    "revision": 4,
    "sort_order": 5,
    "sort_target": 6,
    "serializable": 7,
    "keys_only": 8,
    "count_only": 9,
    "min_mod_revision": 10,
    "max_mod_revision": 11,
    "min_create_revision": 12,
    "max_create_revision": 13,
}
_KVS, _KEY, _VALUE = 2, 1, 5


def encode_request(fields: Mapping[str, int | bytes]) -> bytes:
    """Encode a RangeRequest.

    Zero and empty fields are omitted, as protobuf does: stock treats an explicit empty `range_end`
    differently from an absent one.
    """
    parts = []
    for name, value in fields.items():
        if not value:
            continue
        if isinstance(value, bytes):
            parts.append(_varint(_REQUEST_FIELDS[name] << 3 | 2) + _varint(len(value)) + value)
        else:
            parts.append(_varint(_REQUEST_FIELDS[name] << 3) + _varint(value))
    return b"".join(parts)


def keys_and_values(response: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values of an encoded RangeResponse, in order."""
    if len(response) > BY_HAND_BYTES_MAX:
        from kvorum.proto.rpc_pb2 import RangeResponse  # noqa: PLC0415 - see the top

        yield from ((kv.key, kv.value) for kv in RangeResponse.FromString(response).kvs)
        return
    for number, kv in _delimited(response):
        if number == _KVS:
            found = dict(_delimited(kv))
            yield found.get(_KEY, b""), found.get(_VALUE, b"")


def _delimited(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the length-delimited fields of a message whose other fields are all varints."""
    at = 0
    while at < len(data):
        tag, at = _read_varint(data, at)
        value, at = _read_varint(data, at)
        if tag & 7 == 2:
            yield tag >> 3, data[at : at + value]
            at += value


def _varint(value: int) -> bytes:
    value &= 2**64 - 1
    parts = bytearray()
    while value > 0x7F:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    parts.append(value)
    return bytes(parts)


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the varint at offset `at`, and the offset after it."""
    value = shift = 0
    while data[at] > 0x7F:
        value |= (data[at] & 0x7F) << shift
        shift += 7
        at += 1
    return value | data[at] << shift, at + 1
