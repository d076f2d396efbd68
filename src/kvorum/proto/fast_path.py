"""Fast-path parsers for the common put, get and txn, without the protobuf library.

A message object costs 1 to 2 µs from parsing to deallocation, and a transaction has nine of them.
These parsers take a third of that.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from kvorum.errors import DecodeError
from kvorum.proto.entries import PUT, TXN
from kvorum.proto.fast_requests import FastGet, FastPut, FastTxn
from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest, TxnRequest
from kvorum.proto.wire import delimited, read_varint, varint

_SERIALIZABLE: Final = b"\x38\x01"
_BY_MOD: Final = b"\x10\x02\x1a"
"""The start of a compare for an equal mod revision: its target, and the tag of its key."""
_ANONYMOUS: Final = re.compile(
    b"\xa2\x06(?:%b|\x0b\x08[\x80-\xff]{9}\x01)"
    % b"|".join([b"\\x%02x\x08[\x80-\xff]{%d}[\0-\x7f]" % (n + 2, n) for n in range(9)])
)
"""An entry's header with only a request ID, of each length."""


def parse_fast_put(raw: bytes) -> FastPut | None:
    """Parse a canonical put of only a key and a value of typical sizes, or return None.

    Such a request is valid, and every member parses it alike. Its bytes are 0x0A, a length of one
    byte, the key, 0x12, a length of one or two bytes, and the value.
    """
    try:
        key_end = raw[1] + 2
        if raw[0] != 0x0A or not 2 < key_end < 0x82 or raw[key_end] != 0x12:
            return None
        size, start = raw[key_end + 1], key_end + 2
        if size > 0x7F:
            size += (raw[start] << 7) - 0x80
            start += 1
            if not 0x7F < size < 0x4000:
                return None
    except IndexError:
        return None
    if not size or start + size != len(raw):
        return None
    return FastPut(raw[2:key_end], raw[start:])


def parse_fast_get(raw: bytes) -> FastGet | None:
    """Parse a range of one key, optionally `serializable`, or return None."""
    size = len(raw)
    if 2 < size < 0x82 and raw[0] == 0x0A:  # the key's tag, and a length of one byte
        if raw[1] == size - 2:
            return FastGet(raw[2:], False)  # linearizable
        if 0 < raw[1] == size - 4 and raw.endswith(_SERIALIZABLE):
            return FastGet(raw[2:-2], True)  # serializable
    elif size > 0x82 and raw[0] == 0x0A and raw[1:3] == varint(size - 3):
        return FastGet(raw[3:], False)  # linearizable
    return None


def parse_fast_txn(raw: bytes) -> FastTxn | None:
    """Parse kube-apiserver's write, or return None.

    The fields are read from their expected positions, and everything around the value is then
    re-encoded. Only if that reproduces `raw` is it canonical. The fields, with their tags in hex:

        0A compare  10 target = MOD, 1A key, 30 mod_revision
        12 success  12 request_put: 0A key, 12 value, and optionally 18 lease
        1A failure  0A request_range: 0A key; this branch is optional
    """
    at = 2 if len(raw) < 2 or raw[1] < 0x80 else 3  # after the compare's tag and length
    if raw[at : at + 3] != _BY_MOD:
        return None
    try:
        key_bytes, key_start = read_varint(raw, at + 3)
        key = raw[key_start : key_start + key_bytes]
        revision, compare_end = read_varint(raw, key_start + key_bytes + 1)
        sized_key = varint(key_bytes) + key
        key_field = b"\x0a" + sized_key
        put_start = raw.index(key_field, compare_end)
        size, start = read_varint(raw, put_start + len(key_field) + 1)
        end = start + size
        lease = read_varint(raw, end + 1)[0] if raw[end : end + 1] == b"\x18" else 0
    except IndexError, ValueError, DecodeError:
        return None
    if not key or not start < end <= len(raw) or (revision | lease) >> 63:
        return None
    compare = _BY_MOD + sized_key + b"\x30" + varint(revision)
    pre_value = key_field + b"\x12" + varint(size)
    post_value = b"\x18" + varint(lease) if lease else b""
    put_bytes = len(pre_value) + size + len(post_value)
    put = b"\x12" + varint(put_bytes)
    success = b"\x12" + varint(len(put) + put_bytes)
    if raw[:start] != b"".join((b"\x0a", varint(len(compare)), compare, success, put, pre_value)):
        return None
    gets = len(raw) > end + len(post_value)
    if gets:
        post_value += delimited(b"\x1a", delimited(b"\x0a", key_field))
    if raw[end:] != post_value:
        return None
    return FastTxn(raw, key, revision, raw[start:end], lease, gets)


def parse_fast_entry(data: bytes) -> FastPut | FastTxn | None:
    """Parse a Raft entry with one of the writes above and no user, or return None."""
    try:
        size, start = read_varint(data, 1)
    except DecodeError:
        return None
    if _ANONYMOUS.fullmatch(data, min(start + size, len(data))) is None:
        return None
    if data[0] == TXN[0]:
        return parse_fast_txn(data[start : start + size])
    return parse_fast_put(data[start : start + size]) if data[0] == PUT[0] else None


FastParsers = Mapping[Any, Callable[[bytes], object]]
"""Fast-path parsers, by message class."""

FAST_PARSERS: Final[FastParsers] = {
    PutRequest: parse_fast_put,
    RangeRequest: parse_fast_get,
    TxnRequest: parse_fast_txn,
}
"""Each returns None for any other request, which the library then parses."""
