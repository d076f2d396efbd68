"""WAL records: framing, CRCs, encoding and decoding.

A frame is an 8-byte little-endian length field, a record, and zero padding to a multiple of 8:

    length field: low 56 bits length of the record; high byte 0x80 | padding (1..7), or 0 for none
    record:       08 type  10 crc  [1a length data]

`crc` is a running CRC-32C over the data of every record since the WAL was created, so reordered,
dropped or repeated records are detected. A segment starts with a CRC record that carries it over.

Source: etcd server/storage/wal, walpb/record.proto; docs/facts/disk.md, "WAL records".
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from struct import Struct
from typing import Final

import google_crc32c

from kvorum.errors import DecodeError
from kvorum.proto import wire
from kvorum.proto.raftpb import ConfState, Entry
from kvorum.proto.wire import varint

METADATA: Final = 1
ENTRY: Final = 2
STATE: Final = 3
CRC: Final = 4
SNAPSHOT: Final = 5

LENGTH_BYTES: Final = 8
LENGTH_MASK: Final = (1 << 56) - 1
LENGTH: Final = Struct("<Q")

_PADDING: Final = [bytes(n) for n in range(8)]
# The length field's flag bits, by padding size.
PADDING_FLAG: Final = [0] + [(0x80 | n) << 56 for n in range(1, 8)]
_FLAG_BYTE: Final = [bytes((flag >> 56,)) for flag in PADDING_FLAG]

extend_crc: Final[Callable[[int, bytes], int]] = google_crc32c.extend


@dataclass(frozen=True, slots=True)
class WalSnapshot:
    """A record that the `.snap` file for this index and term exists and is valid to start from."""

    index: int = 0
    term: int = 0
    conf_state: ConfState | None = None

    def encode(self) -> bytes:
        head = b"\x08%b\x10%b" % (varint(self.index), varint(self.term))
        if self.conf_state is None:
            return head
        return head + wire.delimited(b"\x1a", self.conf_state.encode())

    @classmethod
    def decode(cls, data: bytes) -> WalSnapshot:
        index = term = 0
        conf_state = None
        offset = 0
        while offset < len(data):
            number, _, value, offset = wire.read_field(data, offset)
            if number == 1 and isinstance(value, int):
                index = value
            elif number == 2 and isinstance(value, int):
                term = value
            elif number == 3 and isinstance(value, bytes):
                conf_state = ConfState.decode(value)
            elif number <= 3:
                raise DecodeError(f"field {number} of a snapshot record has the wrong type")
        return cls(index, term, conf_state)

    def matches(self, other: WalSnapshot) -> bool:
        return self.index == other.index and self.term == other.term


class Encoder:
    """Encodes frames, and carries the running CRC."""

    __slots__ = ("crc",)

    def __init__(self, crc: int) -> None:
        self.crc = crc

    def record(self, kind: int, data: bytes) -> bytes:
        """Encode the frame of a record of any type but CRC."""
        self.crc = crc = extend_crc(self.crc, data)
        return frame(b"\x08%b\x10%b\x1a%b%b" % (varint(kind), varint(crc), varint(len(data)), data))

    def entries(self, entries: Iterable[Entry]) -> list[bytes]:
        """Encode the frames of `entries`, as parts to be joined.

        Hot. So it inlines `Entry.encode`, reuses the prefix that entries of one term share, and
        does not copy their data.
        """
        chunks: list[bytes] = []
        crc = self.crc
        kind = term = -1
        head = b""
        for entry in entries:
            if entry.term != term or entry.type != kind:
                kind, term = entry.type, entry.term
                head = b"\x08%b\x10%b\x18" % (varint(kind), varint(term))
            start, data = head + varint(entry.index), entry.data
            if data is None:
                data = b""
            else:
                start = b'%b"%b' % (start, varint(len(data)))  # the quote is 0x22, the data's tag
            crc = extend_crc(extend_crc(crc, start), data)
            start = b"\x08\x02\x10%b\x1a%b%b" % (varint(crc), varint(len(start) + len(data)), start)
            size = len(start) + len(data)
            chunks += (_length_field(size), start, data, _PADDING[-size & 7])
        self.crc = crc
        return chunks


def frame(record: bytes) -> bytes:
    return _length_field(len(record)) + record + _PADDING[-len(record) & 7]


def _length_field(size: int) -> bytes:
    return size.to_bytes(LENGTH_BYTES - 1, "little") + _FLAG_BYTE[-size & 7]


def crc_frame(crc: int) -> bytes:
    """Encode a segment's first frame, with the CRC of all earlier segments."""
    return frame(b"\x08\x04\x10%b" % varint(crc))


def frame_sizes(field: int) -> tuple[int, int]:
    """Decode a length field into the record's length and padding.

    Raises:
        DecodeError: the padding does not match the length.
    """
    length = field & LENGTH_MASK
    padding = -length & 7
    if field - length != PADDING_FLAG[padding]:
        raise DecodeError("a length field has the wrong padding")
    return length, padding


def parse_record(record: bytes) -> tuple[int, int, bytes]:
    """Parse a record into `(type, crc, data)`, with fields in any order.

    Raises:
        DecodeError: it is malformed.
    """
    kind = crc = offset = 0
    data = b""
    while offset < len(record):
        number, _, value, offset = wire.read_field(record, offset)
        if number == 1 and isinstance(value, int):
            kind = wire.to_signed(value)
        elif number == 2 and isinstance(value, int):
            crc = value & 0xFFFF_FFFF
        elif number == 3 and isinstance(value, bytes):
            data = value
        elif number <= 3:
            raise DecodeError(f"field {number} of a record has the wrong type")
    return kind, crc, data


def read_canonical(record: bytes, crc: int) -> tuple[int, bytes, int] | None:
    """Return the type, data and running CRC of a canonical record, or None for the slow path.

    It is fast because it encodes the expected CRC instead of decoding the stored one.
    """
    size = len(record)
    # The layout is `08 type 10 crc 1a length data`, with a type of one byte.
    if size < 12 or record[0] != 8 or record[1] > 7 or record[2] != 0x10:
        return None
    # A CRC has five varint bytes, or one time in sixteen four.
    length_at = 9 if record[8] == 0x1A else 8
    if record[length_at - 1] != 0x1A:
        return None
    length, start = record[length_at], length_at + 1
    if length >= 0x80:
        length, start = (length & 0x7F) | (record[length_at + 1] << 7), length_at + 2
        if record[length_at + 1] >= 0x80:
            length, start = (length & 0x3FFF) | (record[length_at + 2] << 14), length_at + 3
            if record[length_at + 2] >= 0x80:
                return None
    if start + length != size:
        return None
    data = record[start:]
    new_crc = extend_crc(crc, data)
    if not record.startswith(varint(new_crc), 3):
        return None
    return record[1], data, new_crc
