"""Formats what happened in a run. Nothing is formatted unless it is read."""

import hashlib
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

from google.protobuf.message import Message

from tests.simulation.world.kernel import Kernel

TAIL_LINES = 40
_NOISE = re.compile(
    r"(cluster_id|member_id): \d+ |\.{4,}|/\S*kvorum-simulation-\w+/"
    r"|(hashedPassword|password): \S+"  # the salt is not seeded
)


def describe(*parts: object) -> str:
    """Join text and protobuf messages on one line."""
    words = (" ".join(str(one).split()) if isinstance(one, Message) else str(one) for one in parts)
    return _NOISE.sub("", " ".join(words))


def lines(kernel: Kernel) -> Iterator[str]:
    for at_s, source, parts in kernel.timeline:
        yield f"{at_s:9.4f} {source:8} {describe(*parts)}"


def digest(kernel: Kernel) -> str:
    return hashlib.sha256("\n".join(lines(kernel)).encode()).hexdigest()[:16]


def summary(timeline: list[str]) -> str:
    """Return the milestones of a run, and its end."""
    before, tail = timeline[:-TAIL_LINES], timeline[-TAIL_LINES:]
    shown = *filter(_is_milestone, before), "      ...", *tail
    return "\n".join(line.partition("\n")[0][:200] for line in shown)


def _is_milestone(line: str) -> bool:
    source, _, text = line[10:].partition(" ")
    is_step = text.lstrip().startswith("fatal error") or "became leader" in text
    return is_step or source in {"settings", "workload", "fault", "phase"}


def unfinished_tasks(kernel: Kernel) -> list[str]:
    """Return where the tasks of each running process wait."""
    waits = Counter(
        f"{process.name} waits in {' > '.join(_awaits(task.get_coro()))}"
        for process in kernel.processes
        if process.is_alive
        for task in process.tasks
    )
    return [wait if count == 1 else f"{wait} ({count} tasks)" for wait, count in waits.items()]


def _awaits(coroutine: Any) -> Iterator[str]:
    while frame := getattr(coroutine, "cr_frame", None):
        yield f"{frame.f_code.co_qualname}:{frame.f_lineno}"
        coroutine = coroutine.cr_await


def last_errors(kernel: Kernel) -> list[str]:
    """Return the last failed call of each client."""
    errors = {
        source: f"{source} last failed at {at_s:.3f} s: {parts[-1]}"
        for at_s, source, parts in kernel.timeline
        if "failed:" in parts
    }
    return list(errors.values())
