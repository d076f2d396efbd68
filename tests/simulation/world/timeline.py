"""Formats what happened in a run. Nothing is formatted unless it is read."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator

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
