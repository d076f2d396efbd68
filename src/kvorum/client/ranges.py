"""Alias of `kvorum.proto.ranges`, kept for compatibility. Prefer importing from `kvorum.client`."""

from kvorum.proto.ranges import EVERYTHING_AFTER, from_key_range, prefix_end, prefix_range

__all__ = ["EVERYTHING_AFTER", "from_key_range", "prefix_end", "prefix_range"]
