"""The work of the garbage collector does not grow with the number of keys."""

import gc

import pytest

from kvorum.mvcc.gc_untrack import KEYS_MIN, untrack
from tests.unit.mvcc.test_index import Filled, check_invariants


def followed(start: object) -> int:
    """How many references the collector follows from `start` on."""
    if isinstance(start, type) or not gc.is_tracked(start):
        return 0
    return sum(1 + followed(one) for one in gc.get_referents(start))


@pytest.mark.slow
def test_index_is_untracked_by_gc_and_still_works() -> None:
    filled = Filled()
    index = filled.index
    for folder in (b"a", b"b"):
        for number in range(KEYS_MIN):
            filled.put(b"%b/%d" % (folder, number))
        filled.delete(folder + b"/1", folder + b"/2")
        assert index.count_at(b"a", b"", 11) == 10
        assert followed(index) > KEYS_MIN
        untrack(index)
        assert followed(index) < KEYS_MIN / 20
        gc.collect()
    check_invariants(index)
