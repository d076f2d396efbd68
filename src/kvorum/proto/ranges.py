"""Key ranges: the `range_end` of a prefix, and of an open-ended range."""

EVERYTHING_AFTER = b"\x00"
"""As `range_end`, all keys from `key` on. As both `key` and `range_end`, all keys."""


def prefix_end(prefix: bytes) -> bytes:
    """Return the `range_end` of all keys with `prefix`.

    That is the prefix with its last byte below 0xff incremented, and the rest dropped. A prefix of
    only 0xff bytes gives an open-ended range.
    """
    kept = prefix.rstrip(b"\xff")
    if not kept:
        return EVERYTHING_AFTER
    return kept[:-1] + bytes([kept[-1] + 1])


def prefix_range(prefix: bytes) -> tuple[bytes, bytes]:
    """Return `key` and `range_end` for a prefix. An empty prefix selects all keys."""
    return (prefix, prefix_end(prefix)) if prefix else (EVERYTHING_AFTER, EVERYTHING_AFTER)


def from_key_range(key: bytes) -> tuple[bytes, bytes]:
    """Return `key` and `range_end` for all keys from `key` on. An empty key selects all."""
    return key or EVERYTHING_AFTER, EVERYTHING_AFTER
