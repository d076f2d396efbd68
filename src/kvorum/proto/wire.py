"""Protobuf wire pieces for the places where a message is built or read by hand.

The hot path embeds bytes that came from a client into bigger messages without decoding them
(a put into a raft entry, a stored KeyValue into a response). That takes only tags and varints.

Source: the protobuf encoding specification (base-128 varints, length-delimited fields).
"""

from __future__ import annotations

from typing import Final

from kvorum.errors import DecodeError

UINT64_MASK: Final = (1 << 64) - 1
_ONE_BYTE: Final = [bytes((n,)) for n in range(0x80)]
_MORE_FOLLOW = [bytes((n | 0x80,)) for n in range(0x80)]
# Put together and not made one by one, which takes 10 ms of each start.
_TWO_BYTES = [low + high for high in _ONE_BYTE for low in _MORE_FOLLOW]
CONTINUED: Final = [low + high for high in _MORE_FOLLOW for low in _MORE_FOLLOW]
"""Two bytes that go on, for each number below 0x4000: revisions up to 2^28 take two look-ups
(150 ns) where the loop takes 600."""
LAST: Final = _ONE_BYTE + _TWO_BYTES[0x80:]
"""Each number below 0x4000 as a varint."""


def varint(value: int) -> bytes:
    """`value`, at most 64 bits, as a varint; a negative one in two's complement (10 bytes)."""
    if 0 <= value < 0x4000:
        return LAST[value]
    if value < 0:
        return varint(value & UINT64_MASK)
    if value < 0x1000_0000:
        return CONTINUED[value & 0x3FFF] + LAST[value >> 14]
    return CONTINUED[value & 0x3FFF] + CONTINUED[value >> 14 & 0x3FFF] + varint(value >> 28)


def delimited(tag: bytes, payload: bytes) -> bytes:
    """A length-delimited field: tag, length, payload."""
    return tag + varint(len(payload)) + payload


def read_varint(data: bytes, offset: int) -> tuple[int, int]:
    """The unsigned varint at `offset`, and the offset behind it.

    Raises:
        DecodeError: the data ends inside the varint, or it is longer than 64 bits.
    """
    result = shift = 0
    try:
        while True:
            byte = data[offset]
            offset += 1
            result |= (byte & 0x7F) << shift
            if byte < 0x80:
                break
            shift += 7
            if shift > 63:
                raise DecodeError("varint is longer than 64 bits")
    except IndexError:
        raise DecodeError("unexpected end inside a varint") from None
    if result > UINT64_MASK:
        raise DecodeError("varint is longer than 64 bits")
    return result, offset


def read_field(data: bytes, offset: int) -> tuple[int, int, int | bytes, int]:
    """The field at `offset`: (number, wire type, value, offset behind it).

    The value is an int for wire types 0 (varint), 1 and 5 (little-endian fixed), bytes for 2.

    Raises:
        DecodeError: the field is cut short, or has a wire type or number that is not legal.
    """
    tag, offset = read_varint(data, offset)
    number, wire_type = tag >> 3, tag & 7
    if number == 0:
        raise DecodeError("field number 0 is not legal")
    if wire_type == 0:
        value, offset = read_varint(data, offset)
        return number, wire_type, value, offset
    if wire_type == 2:
        size, offset = read_varint(data, offset)
        end = offset + size
    elif wire_type == 1:
        end = offset + 8
    elif wire_type == 5:
        end = offset + 4
    else:
        raise DecodeError(f"wire type {wire_type} of field {number} is not supported")
    if end > len(data):
        raise DecodeError(f"field {number} ends behind the message")
    chunk = data[offset:end]
    if wire_type == 2:
        return number, wire_type, chunk, end
    return number, wire_type, int.from_bytes(chunk, "little"), end


def to_signed(value: int) -> int:
    """The int64 that an unsigned 64-bit varint stands for."""
    return value - (1 << 64) if value >> 63 else value
