"""Hides the key index from Python's cyclic garbage collector.

The collector visits every item of every list while holding the GIL: 0.3 s for a million keys. A
list of bytes is never part of a cycle, so it can be untracked, as Python does for tuples. Reference
counting still frees it.
"""

import gc
from typing import Final
lazy import ctypes

from kvorum.mvcc.index import KeyIndex

KEYS_MIN: Final = 20_000
"""Fewer keys cost the collector only a few ms."""


def untrack(index: KeyIndex) -> None:
    """Untrack the index's new key lists. Visits about one list per 150 keys."""
    if len(index.live) + len(index.dead) < KEYS_MIN:
        return
    try:
        forget = ctypes.pythonapi.PyObject_GC_UnTrack
    except ImportError:
        return  # a Python without libffi keeps its GC pauses
    # A SortedList is a list of short lists, with no public accessor.
    lists = [*index.live._lists, *index.dead._lists, *index.key_counts.key_lists()]
    lists += [chunk.keys for chunk in index.packed.chunks]
    dicts = index.records, index.histories  # Python tracks every dict
    for container in filter(gc.is_tracked, (*lists, *dicts)):
        forget(ctypes.py_object(container))
