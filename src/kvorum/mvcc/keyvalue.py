"""Stored values: encoded `mvccpb.KeyValue` messages.

A stored value goes to clients as it is; it is never decoded and encoded again on the path of a put
or a range. A put writes one by hand (0.6 µs for 512 bytes; 1.3 with a message object). What needs
a part of one (its key, its lease, its value for a sort) lets the protobuf library read it, which
costs 0.3 µs and is no more than cutting at the right places by hand in Python would.

Source: etcd api/mvccpb/kv.proto; docs/facts/disk.md, "Buckets".
"""

from __future__ import annotations

from typing import Final

from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.errors import CorruptionError
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.wire import CONTINUED, LAST, varint

_SHORT_HEADS: Final = [b"\x0a" + varint(size) for size in range(256)]
"""What stands before a key of so many bytes."""


def mod_field(main: int) -> bytes:
    """The mod_revision field; one for all changes of a transaction."""
    if 0x4000 <= main < 0x1000_0000:  # as `varint` does it
        return b"\x18" + CONTINUED[main & 0x3FFF] + LAST[main >> 14]
    return b"\x18" + varint(main)


def encode_put(
    key: bytes, create: int, mod: bytes, version: int, value: bytes, lease: int
) -> bytes:
    """The stored value of a put. `mod` is a `mod_field`; a lease of 0 is none.

    As in every encoding of etcd's, fields stand in the order of their numbers, and zeros and empty
    strings are left out.
    """
    size = len(value)
    if not lease and value and 0 < len(key) < 256 and size < 0x4000:
        # The usual put, with as few calls as can be.
        head = _SHORT_HEADS[len(key)]
        count = LAST[version] if version < 0x4000 else varint(version)
        created = LAST[create] if create < 0x4000 else varint(create)
        parts = (head, key, b"\x10", created, mod, b"\x20", count, b"\x2a", LAST[size], value)
        return b"".join(parts)
    head = b"%b\x10%b%b\x20%b" % (
        encode_tombstone(key),
        varint(create),
        mod,
        varint(version),
    )
    if value:
        if lease:
            return b"%b\x2a%b%b\x30%b" % (head, varint(size), value, varint(lease))
        return b"%b\x2a%b%b" % (head, varint(size), value)
    return head + b"\x30" + varint(lease) if lease else head


def encode_tombstone(key: bytes) -> bytes:
    """The stored value of a deletion: the key alone."""
    return b"\x0a" + varint(len(key)) + key if key else b""


def encode_tombstones(keys: list[bytes]) -> list[bytes]:
    """As `encode_tombstone`, of each of `keys`, none of which is empty."""
    heads, known = _SHORT_HEADS, len(_SHORT_HEADS)
    return [
        heads[size] + key if (size := len(key)) < known else encode_tombstone(key) for key in keys
    ]


def parse(stored: bytes) -> KeyValue:
    """A stored value as a message.

    Raises:
        CorruptionError: these bytes are no KeyValue.
    """
    try:
        return KeyValue.FromString(stored)
    except ProtobufDecodeError:
        raise CorruptionError(
            "bucket key",
            None,
            f"a row is no KeyValue, it begins with {stored[:40].hex()}",
            "restore this member from a snapshot or from its peers",
        ) from None


def key_of(stored: bytes) -> bytes:
    """The key of a stored value, without reading the rest of it where the key is short.

    b"" for the empty value that `restore --bump-revision` writes.
    """
    if len(stored) > 1 and stored[0] == 0x0A and len(stored) >= 2 + stored[1] and stored[1] < 0x80:
        return stored[2 : 2 + stored[1]]
    return parse(stored).key


def value_of(stored: bytes) -> bytes:
    """The user's value in a stored value."""
    return parse(stored).value


def without_value(stored: bytes) -> bytes:
    """A stored value with the user's value left out (`keys_only`)."""
    kv = parse(stored)
    kv.ClearField("value")
    return kv.SerializeToString()
