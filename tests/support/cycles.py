"""Finds reference cycles: objects that only the garbage collector would free."""

import gc
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType, FunctionType, MethodType


@contextmanager
def collector_off() -> Iterator[None]:
    """Disable the collector, and hide the objects that exist so far from `collect_cycles`."""
    gc.disable()
    gc.freeze()
    try:
        yield
    finally:
        gc.enable()


def collect_cycles() -> str:
    """Collect the garbage, and return a line for each kind of cycle in it."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    names = {id(item): _name(item) for item in gc.garbage}
    edges = {id(item): names.keys() & map(id, gc.get_referents(item)) for item in gc.garbage}
    gc.garbage.clear()
    gc.collect()
    counts: Counter[str] = Counter()
    for start in names:
        cycle = _shortest_cycle(start, edges)
        # Each closed transport of asyncio's own loop, which the heartbeat thread uses, is one.
        if cycle and not any("SocketTransport._read_ready" in names[node] for node in cycle):
            counts[" -> ".join(names[node] for node in cycle)] += 1
        for node in (start, *cycle):
            edges[node] = set()
    return "\n".join(f"{count} x {cycle}" for cycle, count in counts.most_common())


def _shortest_cycle(start: int, edges: dict[int, set[int]]) -> list[int]:
    paths, seen = [[start]], {start}
    for path in paths:
        targets = edges[path[-1]]
        if start in targets:
            return path
        paths.extend([*path, target] for target in targets - seen)
        seen |= targets
    return []


def _name(item: object) -> str:
    if isinstance(item, FrameType):
        return f"frame of {item.f_code.co_qualname}"
    if isinstance(item, FunctionType | MethodType | type):
        return f"{item.__qualname__}()"
    return type(item).__qualname__
