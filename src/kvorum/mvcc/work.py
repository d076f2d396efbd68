"""The unit in which reads count their work (`Store.work`): one index key visited, about 1 µs.

Limits on reads apply to this count, not to an estimate: the number of live keys says nothing of
tombstones, large values, or the changes since an older revision.
"""

from typing import Final

VALUE_WORK: Final = 4
"""Reading one small value."""
BYTES_PER_WORK: Final = 1024
"""Larger values count by their size."""
OPERATION_WORK: Final = 16
"""Setting up one range or compare."""
INLINE_WORK_MAX: Final = 4096
"""What one request may do before it yields to the event loop."""
INLINE_STEPS_MAX: Final = 5
"""The same as a time, for a slow disk; see `clock.read_deadline_s`.

Time is not counted as work, because the work also decides whether a transaction is refused.
"""


def value_work(count: int, size: int) -> int:
    """Return the work of reading `count` values of `size` bytes in total."""
    by_count, by_size = count * VALUE_WORK, size // BYTES_PER_WORK
    return by_count if by_count > by_size else by_size  # hot: `max` takes twice as long
