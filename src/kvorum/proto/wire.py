"""Protobuf wire primitives, for messages that are encoded or decoded by hand.

The hot path embeds encoded messages in larger ones without decoding them (a put in a Raft entry, a
stored KeyValue in a response). That needs only tags and varints.

Source: the protobuf encoding specification (base-128 varints, length-delimited fields).
"""

from typing import Final

from kvorum.errors import DecodeError

UINT64_MASK: Final = (1 << 64) - 1
_ONE_BYTE: Final = [bytes((n,)) for n in range(0x80)]


def varint(value: int) -> bytes:
    """Encode a 64-bit integer as a varint. A negative one takes 10 bytes.

    It spreads the groups of seven bits over bytes. Larger tables would miss the CPU's caches.
    """
    if 0 <= value < 0x80:
        return _ONE_BYTE[value]
    if value < 0:
        return varint(value & UINT64_MASK)
    low = value & 0x7F | (value & 0x3F80) << 1
    if value < 0x4000:
        return (low | 0x80).to_bytes(2, "little")
    low |= (value & 0x1F_C000) << 2
    if value < 0x20_0000:
        return (low | 0x8080).to_bytes(3, "little")
    low |= (value & 0xFE0_0000) << 3
    if value < 0x1000_0000:
        return (low | 0x80_8080).to_bytes(4, "little")
    return (low | 0x8080_8080).to_bytes(4, "little") + varint(value >> 28)


def continued(value: int) -> bytes:
    """Encode the low 14 bits of a number as the first two bytes of a longer varint."""
    return (value & 0x7F | (value & 0x3F80) << 1 | 0x8080).to_bytes(2, "little")


def delimited(tag: bytes, payload: bytes) -> bytes:
    """Encode a length-delimited field."""
    return tag + varint(len(payload)) + payload


def read_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Decode the unsigned varint at `offset`. Returns it and the next offset.

    Raises:
        DecodeError: it is truncated, or longer than 64 bits.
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
    if shift > 56 and result > UINT64_MASK:  # compiled code has to box both for the comparison
        raise DecodeError("varint is longer than 64 bits")
    return result, offset


def read_field(data: bytes, offset: int) -> tuple[int, int, int | bytes, int]:
    """Decode the field at `offset` as (number, wire type, value, next offset).

    The value is an int for wire types 0 (varint), 1 and 5 (little-endian fixed), and bytes for 2.

    Raises:
        DecodeError: the field is truncated, or its wire type or number is invalid.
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
        raise DecodeError(f"field {number} extends beyond the message")
    chunk = data[offset:end]
    if wire_type == 2:
        return number, wire_type, chunk, end
    return number, wire_type, int.from_bytes(chunk, "little"), end


def to_signed(value: int) -> int:
    """Reinterpret an unsigned 64-bit varint as an int64."""
    return value - (1 << 64) if value >> 63 else value
