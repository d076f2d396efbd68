"""Fast-path parsers for the common put, get and txn, without the protobuf library.

A message object costs 1 to 2 µs from parsing to deallocation, and a transaction has nine of them.
These parsers take a third of that.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from kvorum.errors import DecodeError
from kvorum.proto.fast_requests import FastGet, FastPut, FastTxn
from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest, TxnRequest
from kvorum.proto.wire import read_varint, varint

_SERIALIZABLE: Final = b"\x38\x01"
_BY_MOD: Final = b"\x10\x02\x1a"
"""The start of a compare for an equal mod revision: its target, and the tag of its key."""


def parse_fast_put(raw: bytes) -> FastPut | None:
    """Parse a canonical put of only a key and a value of typical sizes, or return None.

    Such a request is valid, and every member parses it alike.
    """
    try:
        end = raw[1] + 2
        if raw[0] != 0x0A or not 2 < end < 0x82 or raw[end] != 0x12:
            return None
        size, start = raw[end + 1], end + 2
        if size > 0x7F:
            size += (raw[start] << 7) - 0x80
            start += 1
            if not 0x7F < size < 0x4000:
                return None
    except IndexError:
        return None
    if not size or start + size != len(raw):
        return None
    return FastPut(raw[2:end], raw[start:])


def parse_fast_get(raw: bytes) -> FastGet | None:
    """Parse a range of one short key, optionally `serializable`, or return None."""
    size = len(raw)
    if 2 < size < 0x82 and raw[0] == 0x0A:
        if raw[1] == size - 2:
            return FastGet(raw[2:], False)
        if 0 < raw[1] == size - 4 and raw.endswith(_SERIALIZABLE):
            return FastGet(raw[2:-2], True)
    return None


def parse_fast_txn(raw: bytes) -> FastTxn | None:
    """Parse kube-apiserver's write of a key of up to about 115 bytes, or return None.

    The fields are read from their expected positions, and everything around the value is then
    re-encoded. Only if that reproduces `raw` is it canonical.
    """
    if raw[2:5] != _BY_MOD:
        return None
    try:
        key_end = 6 + raw[5]
        revision, compare_end = read_varint(raw, key_end + 1)
        named = b"\x0a" + raw[5:key_end]
        put_start = raw.index(named, compare_end)
        size, start = read_varint(raw, put_start + len(named) + 1)
        end = start + size
        lease = read_varint(raw, end + 1)[0] if raw[end : end + 1] == b"\x18" else 0
    except (IndexError, ValueError, DecodeError):
        return None
    if (
        key_end == 6
        or compare_end > 0x81
        or not start < end <= len(raw)
        or (revision | lease) >> 63
    ):
        return None
    compare = raw[2:key_end] + b"\x30" + varint(revision)
    before = named + b"\x12" + varint(size)
    behind = b"\x18" + varint(lease) if lease else b""
    put_bytes = len(before) + size + len(behind)
    put = b"\x12" + varint(put_bytes)
    success = b"\x12" + varint(len(put) + put_bytes)
    if raw[:start] != b"".join((b"\x0a", varint(len(compare)), compare, success, put, before)):
        return None
    gets = len(raw) > end + len(behind)
    if gets:
        behind += b"\x1a" + varint(len(named) + 2) + b"\x0a" + varint(len(named)) + named
    if raw[end:] != behind:
        return None
    return FastTxn(raw, raw[6:key_end], revision, raw[start:end], lease, gets)


FastParsers = Mapping[Any, Callable[[bytes], object]]
"""Fast-path parsers, by message class."""

FAST_PARSERS: Final[FastParsers] = {
    PutRequest: parse_fast_put,
    RangeRequest: parse_fast_get,
    TxnRequest: parse_fast_txn,
}
"""Each returns None for any other request, which the library then parses."""
