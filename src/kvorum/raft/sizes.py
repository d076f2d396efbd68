"""Entry sizes, and limiting a list of entries by size.

There are two measures, each about 50 ns per entry:

- *payload*: the bytes of `data`. It counts against the uncommitted and in-flight limits.
- *encoded*: the payload plus a fixed overhead. It counts against the limits of one message and one
  Ready. Measuring the varints exactly would cost four times as much.
"""

from typing import Final

from kvorum.proto.raftpb import Entry

NO_LIMIT: Final = 2**64 - 1
"""An unlimited size."""

ENTRY_OVERHEAD_BYTES: Final = 24
"""Tag and length in the message, type, term, index, tag and length of the data."""


def payload_bytes(entries: list[Entry]) -> int:
    total = 0
    for entry in entries:
        if entry.data is not None:
            total += len(entry.data)
    return total


def encoded_bytes(entries: list[Entry]) -> int:
    """Estimate the size of the entries in a message."""
    return payload_bytes(entries) + ENTRY_OVERHEAD_BYTES * len(entries)


def limit_bytes(entries: list[Entry], bytes_max: int) -> list[Entry]:
    """Return the longest prefix within `bytes_max` encoded bytes, but at least one entry."""
    if len(entries) <= 1 or bytes_max >= NO_LIMIT or encoded_bytes(entries) <= bytes_max:
        return entries
    total = count = 0
    while total <= bytes_max:
        total += ENTRY_OVERHEAD_BYTES + len(entries[count].data or b"")
        count += 1
    return entries[: max(1, count - 1)]
