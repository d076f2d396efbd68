"""The bbolt file format. All numbers are little-endian.

A file is an array of pages, indexed by page ID. Pages 0 and 1 are meta pages, and the valid one
with the higher transaction ID wins. Content that exceeds a page continues in `overflow` headerless
pages (a *run*).

    page     id u64, flags u16, count u16, overflow u32; then `count` elements, then their bytes
    branch   pos u32, key size u32, child page id u64
    leaf     flags u32 (1: a bucket), pos u32, key size u32, value size u32
    bucket   (a leaf's value) root page id u64, sequence u64; root 0: a leaf page follows inline
    meta     see `Meta`; then "kvorum", size u8, the stamp in 32 bytes, CRC-32 of meta and stamp

`pos` is relative to its own element. So a page may have a gap after its elements, which bbolt
skips, and drops when it writes the page again. Kvorum puts its checksums there:

    gap      the header's overflow again, u24; a CRC-32C for each row, or one for a whole branch

The first `pos` tells whether a page has the gap. It is 16 * count without one, and ends in two set
bits with one. So no flipped bit, there or in the count, makes a page pass for the other kind.

Source: docs/facts/disk.md, "bbolt files"; checked against files of 3.4.23 and 3.5.1.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from mmap import mmap
from struct import Struct
from typing import Final
from zlib import crc32

import google_crc32c

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
_MAGIC_BYTES: Final = MAGIC.to_bytes(4, "little")

BRANCH: Final = 0x01
LEAF: Final = 0x02
META: Final = 0x04
FREELIST: Final = 0x10

BUCKET_FLAG: Final = 0x01
"""In a leaf element: the value is a bucket."""

NO_FREELIST: Final = 0xFFFF_FFFF_FFFF_FFFF
"""In a meta page: there is no freelist, and all unreachable pages are free."""

COUNT_MANY: Final = 0xFFFF
"""The count of a freelist page whose real count is its first number."""

PAGE_BYTES_MIN: Final = 1 << 10
PAGE_BYTES_MAX: Final = 1 << 16
PAGE_BYTES_DEFAULT: Final = 4096

KEY_BYTES_MAX: Final = 32768
VALUE_BYTES_MAX: Final = (1 << 31) - 2

INLINE_SHARE: Final = 4
"""A bucket up to the page size divided by this is stored inline in its parent's leaf."""

FILL_SHARE: Final = 0.9
"""The page fill ratio for sequential rows, as etcd sets it."""

FULL_SHARE: Final = 0.92
"""A leaf that fills this share of its pages is full. No other layout would save a tenth."""

KEYS_PER_PAGE_MIN: Final = 2

PAGE_HEADER = Struct("<QHHI")
BRANCH_ELEMENT = Struct("<IIQ")
LEAF_ELEMENT = Struct("<IIII")
BUCKET_HEADER = Struct("<QQ")
_META = Struct("<IIIIQQQQQQ")

Numbers = tuple[int, int, int, int]
"""A page header or a leaf element. Compiled code boxes each number whose type it does not know."""
read_header: Final[Callable[[bytes | mmap, int], Numbers]] = PAGE_HEADER.unpack_from
read_element: Final[Callable[[bytes | mmap, int], Numbers]] = LEAF_ELEMENT.unpack_from
read_elements: Final[Callable[[bytes], Iterator[Numbers]]] = LEAF_ELEMENT.iter_unpack
read_leaf_start: Final[Callable[[bytes | mmap, int], tuple[int, int, int, int, int]]] = Struct(
    "<QHHI4xI"
).unpack_from
"""A leaf's header, and its first `pos`."""
read_checksum: Final[Callable[[bytes | mmap, int], tuple[int]]] = Struct("<I").unpack_from
crc32c: Final[Callable[[int, bytes], int]] = google_crc32c.extend

HEADER_BYTES: Final = 16
ELEMENT_BYTES: Final = 16
OVERFLOW_BYTES: Final = 3
CRC_BYTES: Final = 4
LEAF_BYTES: Final = HEADER_BYTES + OVERFLOW_BYTES
ROW_BYTES: Final = ELEMENT_BYTES + CRC_BYTES
BRANCH_BYTES: Final = LEAF_BYTES + CRC_BYTES
"""What a leaf, each of its rows and a branch take in Kvorum's pages, beside keys and values."""
BUCKET_BYTES: Final = 16
META_BYTES: Final = 64
_CHECKSUM_BYTES: Final = 8

STAMP_BYTES_MAX: Final = 32
_STAMP_MAGIC: Final = b"kvorum"
_STAMP = Struct(f"<{len(_STAMP_MAGIC)}s{1 + STAMP_BYTES_MAX}pI")
STAMPED_META_BYTES: Final = META_BYTES + _STAMP.size

assert PAGE_HEADER.size == HEADER_BYTES
assert BRANCH_ELEMENT.size == LEAF_ELEMENT.size == ELEMENT_BYTES
assert BUCKET_HEADER.size == BUCKET_BYTES
assert _META.size == META_BYTES
assert VALUE_BYTES_MAX // PAGE_BYTES_MIN < 1 << 8 * OVERFLOW_BYTES - 1
# The smallest page has room for its header, a meta, and more than one element.
assert PAGE_BYTES_MIN >= 4 * (HEADER_BYTES + STAMPED_META_BYTES)

_FNV_OFFSET: Final = 0xCBF2_9CE4_8422_2325
_FNV_PRIME: Final = 0x100_0000_01B3
_MASK_64: Final = 0xFFFF_FFFF_FFFF_FFFF

_TYPE_NAMES: Final = ((BRANCH, "branch"), (LEAF, "leaf"), (META, "meta"), (FREELIST, "freelist"))


def fnv1a_64(data: bytes) -> int:
    """Return the checksum of a meta page's 56 bytes. Costs 4 µs."""
    value = _FNV_OFFSET
    for byte in data:
        value = (value ^ byte) * _FNV_PRIME & _MASK_64
    return value


def type_name(flags: int) -> str:
    """Return bbolt's name of a page type."""
    for flag, name in _TYPE_NAMES:
        if flags & flag:
            return name
    return f"unknown<{flags:02x}>"


def is_page_size(size: int) -> bool:
    return PAGE_BYTES_MIN <= size <= PAGE_BYTES_MAX and size & (size - 1) == 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Meta:
    """A meta page: the root of the bucket tree at one transaction."""

    page_size: int
    root: int
    """The page ID of the root bucket, whose values are the top-level buckets."""
    freelist: int
    """The page ID of the freelist, or `NO_FREELIST`."""
    high_water: int
    """The number of pages, free ones included. All page IDs are below it."""
    txid: int
    sequence: int = 0
    flags: int = 0
    stamp: bytes | None = None
    """What a member has noted with this commit. None if another program wrote it.

    It is in bytes of the page's first sector that bbolt ignores, and zeroes with its next commit.
    """

    def pack(self) -> bytes:
        """Encode the 64 bytes with their checksum, and the stamp."""
        body = _META.pack(
            MAGIC, VERSION, self.page_size, self.flags, self.root, self.sequence,
            self.freelist, self.high_water, self.txid, 0,
        )[:-_CHECKSUM_BYTES]  # fmt: skip
        body += fnv1a_64(body).to_bytes(_CHECKSUM_BYTES, "little")
        return body if self.stamp is None else _stamped(body, self.stamp)


def _stamped(meta: bytes, stamp: bytes) -> bytes:
    assert len(stamp) <= STAMP_BYTES_MAX, len(stamp)
    return meta + _STAMP.pack(_STAMP_MAGIC, stamp, crc32(meta + stamp))


def _stamp_of(data: bytes) -> bytes | None:
    if len(data) < STAMPED_META_BYTES:
        return None
    stamp: bytes = _STAMP.unpack_from(data, META_BYTES)[1]  # between its magic and its CRC
    return stamp if data.startswith(_stamped(data[:META_BYTES], stamp)) else None


def has_magic(data: bytes) -> bool:
    return data[: len(_MAGIC_BYTES)] == _MAGIC_BYTES


def unpack_meta(data: bytes) -> Meta | str:
    """Parse a meta page, or return the error."""
    if len(data) < META_BYTES:
        return "the file ends within it"
    magic, version, page_size, flags, root, sequence, freelist, high_water, txid, checksum = (
        _META.unpack_from(data)
    )
    if magic != MAGIC:
        return f"its magic number is {magic:#010x} and not {MAGIC:#010x}"
    if version != VERSION:
        return f"its version is {version} and not {VERSION}"
    expected = fnv1a_64(data[: META_BYTES - _CHECKSUM_BYTES])
    if checksum != expected:
        return f"its checksum is {checksum:#018x} and not {expected:#018x}"
    if not is_page_size(page_size):
        return f"its page size of {page_size} is not a power of two from 1024 to 65536"
    return Meta(
        page_size=page_size, root=root, freelist=freelist, high_water=high_water, txid=txid,
        sequence=sequence, flags=flags, stamp=_stamp_of(data),
    )  # fmt: skip
