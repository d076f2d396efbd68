"""Keeps Python's garbage collector away from the index of keys.

The collector looks at each item of each list, and no thread runs meanwhile: 0.3 s for a million
keys. A list of bytes is never part of a cycle, so the collector need not know it. Python does the
same by itself for tuples. A list that nobody refers to is freed as always.
"""

from __future__ import annotations

import gc
from typing import Final

from kvorum.mvcc.index import KeyIndex

KEYS_MIN: Final = 20_000
"""The collector looks at so many keys in a few ms. A smaller store does not import `ctypes`."""


def untrack(index: KeyIndex) -> None:
    """Hide the lists of keys that have come since the last call. Looks at one list for 150 keys."""
    if len(index.live) + len(index.dead) < KEYS_MIN:
        return
    try:
        from ctypes import py_object, pythonapi  # noqa: PLC0415
    except ImportError:
        return  # a Python without libffi keeps its pauses
    # A SortedList is a list of short lists, and has no public name for them.
    lists = [*index.live._lists, *index.dead._lists, *index.liveness.key_lists()]
    lists += [piece.keys for piece in index.packed.pieces]
    for keys in filter(gc.is_tracked, lists):
        pythonapi.PyObject_GC_UnTrack(py_object(keys))
