"""Stored values: encoded `mvccpb.KeyValue` messages.

A stored value is sent to clients as it is, never decoded and re-encoded. A put encodes one by hand
(0.6 µs for 512 bytes, against 1.3 with a message object). Reading a field uses protobuf, which is
faster than decoding varints in pure Python.

Source: etcd api/mvccpb/kv.proto; docs/facts/disk.md, "Buckets".
"""

from types import FunctionType
from typing import Final

from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.errors import DecodeError
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.wire import read_varint, to_signed, varint
from kvorum.storage.damage import ADVICE, DamageError

_SHORT_HEADS: Final = [b"\x0a" + varint(size) for size in range(256)]
"""The tag and length before a key, by its size."""

Summary = tuple[bytes, int, int, int]
"""A key, its create revision, its version and its lease."""


def mod_field(main: int) -> bytes:
    """Encode the mod_revision field, which all changes of a transaction share."""
    return b"\x18" + varint(main)


def encode_put(
    key: bytes, create: int, mod: bytes, version: int, value: bytes, lease: int
) -> bytes:
    """Encode a put's stored value. `mod` is a `mod_field`; lease 0 is none.

    As in etcd, fields are in numeric order, and zeros and empty strings are omitted.
    """
    head = b"%b\x10%b%b\x20%b" % (encode_tombstone(key), varint(create), mod, varint(version))
    tail = b"\x30" + varint(lease) if lease else b""
    if not value:
        return head + tail
    return b"".join((head, b"\x2a", varint(len(value)), value, tail))


def encode_tombstone(key: bytes) -> bytes:
    """Encode a delete's stored value: only the key."""
    return b"\x0a" + varint(len(key)) + key if key else b""


def encode_tombstones(keys: list[bytes]) -> list[bytes]:
    """Encode a tombstone for each of `keys`, which must be non-empty."""
    heads, known = _SHORT_HEADS, len(_SHORT_HEADS)
    return [
        heads[size] + key if (size := len(key)) < known else encode_tombstone(key) for key in keys
    ]


def parse(stored: bytes) -> KeyValue:
    """Parse a stored value.

    Raises:
        CorruptionError: it is not a KeyValue.
    """
    try:
        return KeyValue.FromString(stored)
    except ProtobufDecodeError:
        raise DamageError(
            "bucket key",
            offset=None,
            reason=f"a row is not a KeyValue; it starts with {stored[:40].hex()}",
            advice=ADVICE,
        ) from None


def key_of(stored: bytes) -> bytes:
    """Return a stored value's key, without parsing the rest if the key is short.

    Returns b"" for the empty value that `restore --bump-revision` writes.
    """
    if len(stored) > 1 and stored[0] == 0x0A and len(stored) >= 2 + stored[1] and stored[1] < 0x80:
        return stored[2 : 2 + stored[1]]
    return parse(stored).key


def scan_summary(stored: bytes) -> Summary | None:
    """Read a stored value in place. Returns None unless it is valid, and has only known fields."""
    key, create, version, lease = b"", 0, 0, 0
    at, end = 0, len(stored)
    try:
        while at < end:
            tag = stored[at]
            number, start = read_varint(stored, at + 1)
            if tag == 0x0A or tag == 0x2A:  # noqa: PLR1714 - key or value; faster when compiled
                if start - at > 5:  # protobuf limits a length's encoding
                    return None
                at = start + number
                if tag == 0x0A:
                    key = stored[start:at]
                continue
            at = start
            if tag == 0x10:
                create = to_signed(number)
            elif tag == 0x20:
                version = to_signed(number)
            elif tag == 0x30:
                lease = to_signed(number)
            elif tag != 0x18:  # mod_revision, which the index does not need
                return None
    except DecodeError:
        return None
    return (key, create, version, lease) if at == end else None


_IS_COMPILED: Final = not isinstance(scan_summary, FunctionType)  # or else `parse` is faster


def summary_of(stored: bytes) -> Summary:
    """Return what the key index needs of a stored value.

    Raises:
        CorruptionError: it is not a KeyValue.
    """
    if _IS_COMPILED and (summary := scan_summary(stored)) is not None:
        return summary
    kv = parse(stored)
    return kv.key, kv.create_revision, kv.version, kv.lease


def value_of(stored: bytes) -> bytes:
    """Return the user's value in a stored value."""
    return parse(stored).value


def without_value(stored: bytes) -> bytes:
    """Return a stored value without the user's value (`keys_only`)."""
    kv = parse(stored)
    kv.ClearField("value")
    return kv.SerializeToString()
