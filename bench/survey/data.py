"""The keys and values that cells share, and digests of their answers."""

import hashlib
import json
from base64 import b64encode
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Any

from bench.survey.calls import PUTS_PER_REVISION, Fields, prefix
from bench.survey.side import QUICK_ELECTION, Endpoint, Side

APP = prefix(b"/app/")
KEYS = 50_000
EVENTS = KEYS + KEYS // 5
HISTORY = APP | {"start_revision": 1}


def key(number: int) -> bytes:
    return b"/app/team%02d/item%07d" % (number % 50, number)


def text(number: int, size: int = 200) -> bytes:
    return (hashlib.sha256(b"%d" % number).hexdigest() * (size // 64 + 1))[:size].encode()


def binary(number: int, size: int) -> bytes:
    return hashlib.shake_128(b"%d" % number).digest(size)


def texts(count: int, size: int = 200) -> Iterator[tuple[bytes, bytes]]:
    return ((key(number), text(number, size)) for number in range(count))


def rewrites(count: int, size: int = 200) -> Iterator[tuple[bytes, bytes]]:
    return ((key(number), text(-number, size)) for number in range(0, count, 5))


def names(count: int, key_bytes: int = 0) -> Iterator[tuple[bytes, bytes]]:
    return ((key(number).ljust(key_bytes, b"x"), b"v") for number in range(count))


def first_pass(count: int) -> int:
    """Return the revision of `filled` before any key was rewritten."""
    return 1 + count // PUTS_PER_REVISION


def holding(side: Side, *passes: Iterable[tuple[bytes, bytes]]) -> Endpoint:
    """Return a new member that has committed these keys."""
    member = side.member()
    for pairs in passes:
        member.wait_committed(member.fill(pairs))
    return member


@cache
def filled(side: Side, count: int = KEYS) -> Endpoint:
    """Return a member that no cell changes. A fifth of its keys have a second version."""
    return holding(side, texts(count), rewrites(count))


@cache
def shared(side: Side) -> Endpoint:
    """Return a member for writes, on which each cell has its own prefix."""
    return side.member()


@cache
def compacted_snapshot(stock: Side) -> Path:
    """Return 100,000 keys in 120,000 rows."""
    with stock.member() as member:
        member.Compact(revision=member.fill(texts(100_000, 100)), physical=True)
        member.fill(rewrites(100_000, 100))
        return member.save(stock.new_folder() / "snapshot")


def restore(side: Side) -> Endpoint:
    """Return a member of that snapshot, not yet started."""
    member = side.new_member(QUICK_ELECTION)
    side.run("etcdutl", "snapshot", "restore", compacted_snapshot(side.stock), *member.identity)
    return member


def restored(side: Side) -> Endpoint:
    with side.free():
        return restore(side)


def snapshot_status(side: Side, path: Path) -> tuple[int, int]:
    """Return the revision and the keys of a snapshot, as stock counts them, and delete it."""
    with side.free():
        status = json.loads(side.stock.run("etcdutl", "snapshot", "status", "-wjson", path))
    path.unlink()
    return status["revision"], status["totalKey"]


def as_json(fields: Fields) -> Fields:
    return {
        name: b64encode(value).decode() if isinstance(value, bytes) else value
        for name, value in fields.items()
    }


def digest(value: object) -> str:
    return hashlib.sha256(value if isinstance(value, bytes) else repr(value).encode()).hexdigest()


def digest_response(response: Any) -> str:
    response.ClearField("header")
    return digest(response.SerializeToString())


def digest_events(events: list[Any]) -> tuple[int, str]:
    """Ignore their order and revisions."""
    contents = ((one.type, one.kv.key, one.kv.value, one.prev_kv.value) for one in events)
    return len(events), digest(sorted(contents))
