"""HPACK decoder, optimized for the header blocks that gRPC clients repeat.

After the first request every field is a one-byte table index. So whole blocks are cached until the
dynamic table changes; a block that changes it costs one lookup per field.

The `hpack` library's decoder takes 15 to 20 µs per block, a third of a put. Even its tables are not
used, because importing them takes as long as a whole run of stock etcdctl.

Source: RFC 7541; the numbers in comments are its sections.
"""

from functools import lru_cache

from kvorum.base.static import Final
from kvorum.http2.errors import ErrorCode, Http2Error
from kvorum.http2.headers import DecodedHeaders, find_forbidden_byte, is_well_formed
from kvorum.http2.huffman import HuffmanError, decode_huffman

TABLE_BYTES_MAX: Final = 4096
"""SETTINGS_HEADER_TABLE_SIZE, left at its default."""

SHAPES_MAX: Final = 3
"""Kept `_valid_shapes`. A Kubernetes API server alternates between Txn, Range and LeaseGrant."""
CACHED_BLOCKS_MAX: Final = 64
CACHED_BLOCK_BYTES_MAX: Final = 1024
CACHED_HUFFMAN_BYTES_MAX: Final = 128
"""Longer blocks and strings are not cached, so that a client cannot fill our memory."""
HEADER_LIST_BYTES_MAX: Final = 64 * 1024
ENTRY_OVERHEAD_BYTES: Final = 32  # 4.1
UNCOUNTED_FIELDS: Final = 12
"""Up to this many fields from the table or a short block fit in HEADER_LIST_BYTES_MAX."""
INTEGER_BYTES_MAX: Final = 5

_STATIC_FIELDS: Final = b"""
:authority :method=GET :method=POST :path=/ :path=/index.html :scheme=http :scheme=https :status=200
:status=204 :status=206 :status=304 :status=400 :status=404 :status=500 accept-charset
accept-encoding=gzip,+deflate accept-language accept-ranges accept access-control-allow-origin age
allow authorization cache-control content-disposition content-encoding content-language
content-length content-location content-range content-type cookie date etag expect expires from host
if-match if-modified-since if-none-match if-range if-unmodified-since last-modified link location
max-forwards proxy-authenticate proxy-authorization range referer refresh retry-after server
set-cookie strict-transport-security transfer-encoding user-agent vary via www-authenticate
"""
"""Appendix A, with + for a space."""
_STATIC: Final = tuple(
    (field.partition(b"=")[0], field.partition(b"=")[2].replace(b"+", b" "))
    for field in _STATIC_FIELDS.split()
)
_STATIC_COUNT: Final = len(_STATIC)


@lru_cache(maxsize=4096)
def _huffman_cached(data: bytes) -> bytes:
    return decode_huffman(data)


def _bad(reason: str) -> Http2Error:
    return Http2Error(ErrorCode.COMPRESSION_ERROR, reason)


class HeaderDecoder:
    """Decodes the header blocks of one connection, in order of arrival."""

    __slots__ = (
        "_checks_requests",
        "_literal_at",
        "_saw_bad_value",
        "_size",
        "_size_max",
        "_table",
        "_valid_shapes",
        "is_malformed",
        "known",
    )

    def __init__(self, *, checks_requests: bool = True) -> None:
        self._checks_requests = checks_requests
        self._table: list[tuple[bytes, bytes]] = list(_STATIC)
        """The static table, then the dynamic one from its newest entry (2.3.3)."""
        self._size = 0
        self._size_max = TABLE_BYTES_MAX
        self.known: dict[bytes, DecodedHeaders] = {}
        """Cache of `decode` results by block. The hot path reads it directly."""
        self.is_malformed = False
        """The last block is not a valid request. Such a block is never cached."""
        self._valid_shapes: list[list[tuple[bytes, bytes]]] = []
        """A shape is the fields of a valid request, without the value of the last literal one."""
        self._literal_at = 0
        """The position of the last literal field in its block."""
        self._saw_bad_value = False  # from then on, a known shape proves nothing

    def decode(self, block: bytes) -> DecodedHeaders:
        """Decode a header block. Identical blocks may return the same object.

        Raises:
            Http2Error: the block is malformed, or the header list is too large.
        """
        self.is_malformed = False
        known = self.known.get(block)
        if known is not None:
            return known
        try:
            headers, changed = self._decode(block)
        except IndexError:
            raise _bad("truncated header block") from None
        except HuffmanError as error:
            raise _bad(f"bad Huffman code: {error}") from error
        if self._checks_requests:
            self.is_malformed = not self._is_valid(headers)
        if changed:
            self.known.clear()
        elif self.is_malformed:
            pass
        elif len(self.known) < CACHED_BLOCKS_MAX and len(block) <= CACHED_BLOCK_BYTES_MAX:
            self.known[block] = headers
        return headers

    def _is_valid(self, headers: DecodedHeaders) -> bool:
        """Validate a request. Calls that differ only in their deadline share one check."""
        shape, at = list(headers), self._literal_at
        if at < len(shape):
            shape[at] = (shape[at][0], b"")
        if not self._saw_bad_value and shape in self._valid_shapes:
            return True
        if not is_well_formed(headers):
            return False
        self._valid_shapes = [shape, *self._valid_shapes[: SHAPES_MAX - 1]]
        return True

    def _decode(self, block: bytes) -> tuple[DecodedHeaders, bool]:
        """Return the fields, and whether the block has changed the dynamic table."""
        headers = DecodedHeaders()
        headers.parsed = None
        offset, end, changed = 0, len(block), False
        table = self._table
        while offset < end:
            first = block[offset]
            # The index nearly always fits in this byte. Clients that set deadlines change the table
            # on every call, so the first two branches are on the hot path.
            if 0x80 < first < 0xFF and first - 0x81 < len(table):
                field = table[first - 0x81]  # 6.1: a flag, and an index that counts from 1
                offset += 1
            elif first & 0xC0 == 0x40:  # 6.2.1: literal with incremental indexing
                field, offset = self._literal(block, offset, 0x3F)
                self._literal_at = len(headers)
                table.insert(_STATIC_COUNT, field)
                self._size += len(field[0]) + len(field[1]) + ENTRY_OVERHEAD_BYTES
                self._evict()
                changed = True
            elif first & 0x80:  # 6.1: indexed field
                index, offset = _integer(block, offset, 0x7F)
                field = self._entry(index)
            elif first & 0xE0 == 0x20:  # 6.3: table size update
                size, offset = _integer(block, offset, 0x1F)
                if size > TABLE_BYTES_MAX or headers:
                    raise _bad("dynamic table size update too large or misplaced")
                self._size_max = size
                self._evict()
                changed = True
                continue
            else:  # 6.2.2, 6.2.3: literal without indexing, or never indexed
                field, offset = self._literal(block, offset, 0x0F)
                self._literal_at = len(headers)
            headers.append(field)
        if len(headers) > UNCOUNTED_FIELDS or end > TABLE_BYTES_MAX:
            # Checked last: repeated references to a table entry copy nothing.
            total = sum(len(name) + len(value) for name, value in headers)
            if total + len(headers) * ENTRY_OVERHEAD_BYTES > HEADER_LIST_BYTES_MAX:
                raise Http2Error(ErrorCode.ENHANCE_YOUR_CALM, "header list too large")
        return headers, changed

    def _entry(self, index: int) -> tuple[bytes, bytes]:
        if 0 < index <= len(self._table):
            return self._table[index - 1]
        raise _bad("HPACK index out of range")

    def _literal(self, block: bytes, offset: int, mask: int) -> tuple[tuple[bytes, bytes], int]:
        index, name = block[offset] & mask, b""  # `mask` selects the name's index; 0 is none
        if index < mask:
            offset += 1
        else:
            index, offset = _integer(block, offset, mask)
        if index:
            name = self._entry(index)[0]
        else:
            name, offset = _string(name, block, offset)
        value, offset = _string(name, block, offset)
        if not value.isalnum() and find_forbidden_byte(value):
            self._saw_bad_value = True  # it may stay in the table
        return (name, value), offset

    def _evict(self) -> None:
        """Drop the oldest entries until the rest fit. An oversized one empties the table (4.4)."""
        while self._size > self._size_max:
            name, value = self._table.pop()
            self._size -= len(name) + len(value) + ENTRY_OVERHEAD_BYTES


def _integer(block: bytes, offset: int, mask: int) -> tuple[int, int]:
    """Decode a prefixed integer (5.1). Return it and the next offset."""
    value = block[offset] & mask
    offset += 1
    if value < mask:
        return value, offset
    shift = 0
    for _ in range(INTEGER_BYTES_MAX):
        byte = block[offset]
        offset += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, offset
        shift += 7
    raise _bad("HPACK integer too long")


def _string(name: bytes, block: bytes, offset: int) -> tuple[bytes, int]:
    """Decode a string literal (5.2), Huffman-coded or not. `name` is its field's name."""
    first = block[offset]
    coded, size = first & 0x80, first & 0x7F
    if size < 0x7F:
        offset += 1
    else:
        size, offset = _integer(block, offset, 0x7F)
    end = offset + size
    if end > len(block):
        raise _bad("truncated HPACK string")
    data = block[offset:end]
    if not coded:
        return data, end
    if name == b"grpc-timeout" or size > CACHED_HUFFMAN_BYTES_MAX:  # the timeout keeps changing
        return decode_huffman(data), end
    return _huffman_cached(data), end


def literal(name: bytes, value: bytes) -> bytes:
    """Encode a literal field without indexing."""
    return b"\0" + _length(name) + name + _length(value) + value


def indexed_literal(name: bytes, value: bytes) -> bytes:
    """Encode a literal field with incremental indexing."""
    return b"\x40" + _length(name) + name + _length(value) + value


def _length(data: bytes) -> bytes:
    """Encode the length of a string without Huffman coding, with a 7-bit prefix (5.1, 5.2)."""
    size = len(data)
    if size < 0x7F:
        return bytes((size,))
    out = bytearray((0x7F,))
    size -= 0x7F
    while size > 0x7F:
        out.append(size & 0x7F | 0x80)
        size >>= 7
    out.append(size)
    return bytes(out)
