"""Keys that are unlike the even ones of `data`: deep, wide, binary, hot and long."""

import json
from collections.abc import Iterator
from functools import cache
from random import Random
from typing import NamedTuple

from bench.survey.data import binary
from bench.survey.side import Endpoint, Side

SIZE = 3000
HOT, DOCUMENT = "/hot", "/document"
WORDS = ("a", "café", "kube-system", "日本", "x y", "v1.2", 'say "hi"', "0")


def _deep(number: int) -> tuple[bytes, bytes]:
    """Paths of 1 to 12 words, with JSON that needs escapes."""
    random = Random(number)
    words = random.choices(WORDS, k=random.randint(1, 12))
    value = json.dumps(dict(enumerate(words)), ensure_ascii=False, indent=1)
    return f"{'/'.join(words)}/{number}".encode(), value.encode()


def _wide(number: int) -> tuple[bytes, bytes]:
    """A prefix for each key, and values of at most two bytes."""
    return b"%x/state" % (number * 2654435761 % 2**32), b"on"[: number % 3]


def _binary(number: int) -> tuple[bytes, bytes]:
    """Random bytes, with one value of 20 kB in a hundred."""
    size = 20_000 if number % 100 == 0 else 40
    return binary(number, 8 + number % 150), binary(-number, size)


SHAPES = {"deep": _deep, "wide": _wide, "binary": _binary}


def pairs(shape: str, count: int) -> Iterator[tuple[bytes, bytes]]:
    for key, value in map(SHAPES[shape], range(count)):
        yield b"/%b/%b" % (shape.encode(), key), value


def changes(shape: str, count: int) -> Iterator[tuple[bytes, bytes]]:
    return ((key, value + b"\n") for key, value in pairs(shape, count))


def document(lines: int, version: int) -> bytes:
    """Return JSON with many equal lines. Versions differ in every seventh."""
    items = [version if number % 7 == 0 else WORDS[number % 5] for number in range(lines)]
    return json.dumps(items, indent=1).encode()


class Shaped(NamedTuple):
    member: Endpoint
    before: int
    """The revision before the changes."""


@cache
def shaped(stock: Side, count: int) -> Shaped:
    """Return a member that no cell changes.

    It has `count` keys of each shape, a quarter changed, and a document of `count` lines. A
    tenth of `count` is the number of leases, and of the hot key's versions.
    """
    member, tenth = stock.member(), range(1, count // 10 + 1)
    for shape in SHAPES:
        member.fill(pairs(shape, count))
    before = member.fill([(DOCUMENT.encode(), document(count, 1))])
    for shape in SHAPES:
        member.fill(changes(shape, count // 4))
    member.fill([(DOCUMENT.encode(), document(count, 2))])
    member.many("Put", ({"key": HOT.encode(), "value": _deep(n)[1]} for n in tenth))
    member.many("LeaseGrant", ({"ID": n, "TTL": 36_000} for n in tenth))
    member.many("Put", ({"key": b"/leased/%d" % n, "lease": n} for n in tenth))
    return Shaped(member, before)
