"""Damages the image of a disk: flips a bit, or loses a file.

Only damage that the formats can reveal is drawn. What they cannot is left out by `_flip_in_wal` and
`draw`, and listed in docs/reference/durability.md.
"""

import re
from itertools import pairwise
from random import Random

from tests.simulation.checks.durable_wal import LENGTH_BYTES, frames
from tests.simulation.world.disk import Image

_LETTERS = "?MESCN"
"""By record type: metadata, entry, state, CRC, snapshot."""
_LATER_WRITE = re.compile("ES.|EN|N.|M")
"""Records that prove an fsync of what precedes them."""


def draw(image: Image, rng: Random, sector_bytes: int, *, spares_wal: bool = False) -> str | None:
    """Damage `image`, and return how; or None, if the draw has hit nothing."""
    kinds = (".snap", "/db", ".snap.db", "/db.keys", *(() if spares_wal else (".wal",) * 4))
    present = [some for kind in kinds if (some := [path for path in image if path.endswith(kind)])]
    if not present:
        return None
    paths = rng.choice(present)
    path = rng.choice((paths[-1], rng.choice(paths)))
    content, is_segment = image[path], path.endswith(".wal")
    is_last_segment = is_segment and path == paths[-1]
    # Damaged rows have tests of their own, and nothing says that a WAL had one more segment.
    if path.endswith("db") or not content or (not is_last_segment and rng.random() < 0.4):
        del image[path]
        return f"loses {path}"
    bit = rng.randrange(8)
    if is_segment:
        offset = _flip_in_wal(content, rng, sector_bytes, is_last=is_last_segment)
    else:
        offset = rng.randrange(len(content))
    if offset is None:
        return None
    image[path] = flipped(content, offset, bit)
    return f"flips bit {bit} of byte {offset} in {path}"


def flipped(content: bytes, offset: int, bit: int) -> bytes:
    return content[:offset] + bytes([content[offset] ^ 1 << bit]) + content[offset + 1 :]


def _flip_in_wal(content: bytes, rng: Random, sector_bytes: int, *, is_last: bool) -> int | None:
    found = list(frames(content))
    if not found or content[found[-1].stop :].strip(b"\0"):
        return None  # it is torn as well
    start, stop, _ = rng.choice(rng.choice((found, found[-4:])))
    offset = rng.randrange(start, rng.choice((stop, min(stop, start + 2 * LENGTH_BYTES))))
    return offset if is_revealed(content, offset, sector_bytes, is_last=is_last) else None


def is_revealed(content: bytes, offset: int, sector_bytes: int, *, is_last: bool) -> bool:
    """Return whether a reader can tell any flipped bit of a segment's byte from a true WAL."""
    start, stop, _ = next(one for one in frames(content) if offset < one.stop)
    if offset == start + LENGTH_BYTES + 1:
        return False  # the CRC does not cover a record's type
    later = "".join(_LETTERS[one.record.type] for one in frames(content, stop))
    if not is_last or _LATER_WRITE.search(later):
        return True
    # The last write is taken for torn if it can look so: if its part of a sector is all zeros.
    body = start + LENGTH_BYTES
    edges = [body, *range(body - body % sector_bytes + sector_bytes, stop, sector_bytes), stop]
    parts = (content[low:high] for low, high in pairwise(edges))
    return offset >= body and all(int.from_bytes(part).bit_count() > 1 for part in parts)
