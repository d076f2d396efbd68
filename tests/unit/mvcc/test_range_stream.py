"""A range in pieces: put together it is the range; in between, the store may do what it likes."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.errors import CompactedError, EmptyKeyError, FutureRevisionError, StatusError
from kvorum.mvcc.range_stream import KEYS_MAX, RangeChunks, check_range_stream
from kvorum.mvcc.requests import KEYS_AT_ONCE_MAX
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse
from tests.support.mvcc.stores import Client, open_client
from tests.support.rows import apply_range

ALL = {"key": b"\0", "range_end": b"\0"}
KIB = 1024


def chunks(
    client: Client,
    between: Callable[[], object] = lambda: None,
    *,
    bytes_target: int = 64 * KIB,
    **fields: Any,
) -> list[RangeResponse]:
    """The pieces of a range; `between` is called after each."""
    found = []
    for piece in RangeChunks(client.store, RangeRequest(**fields), bytes_target):
        found.append(RangeResponse.FromString(piece))
        between()
    return found


def merged(parts: list[RangeResponse]) -> RangeResponse:
    whole = RangeResponse()
    for part in parts:
        whole.MergeFrom(part)
    return whole


def fill(client: Client, count: int, value: bytes = b"v") -> None:
    for number in range(count):
        client.put(b"k%05d" % number, value)


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"limit": 7},
        {"limit": 10},
        {"limit": 123},
        {"limit": 1000},
        {"keys_only": True},
        {"count_only": True},
        {"count_only": True, "limit": 3},
        {"revision": 60},
        {"revision": 60, "limit": 20},
        {"sort_order": RangeRequest.ASCEND},
        {"key": b"k00042", "range_end": b""},
        {"key": b"none", "range_end": b""},
        {"key": b"z", "range_end": b"a"},
    ],
    ids=str,
)
def test_chunks_concatenate_to_range(client: Client, options: dict[str, Any]) -> None:
    fill(client, 200)
    client.delete(b"k00010", b"k00020")
    request = ALL | options
    parts = chunks(client, **request)
    assert merged(parts) == client.range(**request)
    assert [part.count for part in parts[:-1]] == [0] * (len(parts) - 1)


def test_chunk_size_starts_small_and_grows(client: Client) -> None:
    fill(client, 200)
    assert [len(part.kvs) for part in chunks(client, **ALL)] == [10, 20, 40, 80, 50]


def test_chunks_of_large_values_stay_near_target(client: Client) -> None:
    fill(client, 300, b"s")
    fill(client, 60, b"l" * 20 * KIB)
    parts = chunks(client, **ALL)
    assert merged(parts) == client.range(**ALL)
    assert max(part.ByteSize() for part in parts) < (64 + 21) * KIB


def test_chunk_key_count_is_bounded(client: Client) -> None:
    fill(client, 3 * KEYS_MAX, b"")
    sizes = [len(part.kvs) for part in chunks(client, bytes_target=1 << 30, **ALL)]
    assert max(sizes) == KEYS_MAX
    assert sum(sizes) == 3 * KEYS_MAX


def test_stream_excludes_concurrent_writes(client: Client) -> None:
    fill(client, 100)
    before = client.range(**ALL)
    writes = iter(range(1000))

    def write() -> None:
        number = next(writes)
        client.put(b"k%05d" % (99 - number), b"new")
        client.put(b"m%05d" % number, b"new")
        client.delete(b"k%05d" % (50 + number))

    parts = chunks(client, write, **ALL)
    assert len(parts) > 3
    assert merged(parts) == before


def test_stream_reports_revision_of_its_start(client: Client) -> None:
    fill(client, 20)
    stream = RangeChunks(client.store, RangeRequest(**ALL, revision=5), 64 * KIB)
    client.put(b"a")
    assert (stream.newest, len(list(stream))) == (21, 1)


def test_compaction_beyond_its_revision_ends_stream(client: Client) -> None:
    fill(client, 100)
    stream = iter(RangeChunks(client.store, RangeRequest(**ALL), 64 * KIB))
    next(stream)
    client.put(b"x")
    client.compact(client.store.revision)
    with pytest.raises(CompactedError):
        next(stream)


def test_compaction_up_to_its_revision_keeps_stream(client: Client) -> None:
    fill(client, 100)
    before = client.range(**ALL)
    stream = iter(RangeChunks(client.store, RangeRequest(**ALL), 64 * KIB))
    first = RangeResponse.FromString(next(stream))
    client.put(b"x")
    client.compact(client.store.revision - 1)
    assert merged([first, *map(RangeResponse.FromString, stream)]) == before


def test_stream_rejects_unreadable_revisions(client: Client) -> None:
    fill(client, 10)
    client.compact(8)
    for revision, error in ((7, CompactedError), (12, FutureRevisionError)):
        with pytest.raises(error):
            RangeChunks(client.store, RangeRequest(**ALL, revision=revision), 64 * KIB)


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"sort_order": RangeRequest.DESCEND}, "RangeStream does not support custom sort orders"),
        (
            {"sort_order": RangeRequest.ASCEND, "sort_target": RangeRequest.MOD},
            "RangeStream does not support custom sort orders",
        ),
        ({"min_mod_revision": 1}, "RangeStream does not support revision filters"),
        ({"max_create_revision": 1}, "RangeStream does not support revision filters"),
    ],
)
def test_unsupported_options_are_unimplemented(fields: dict[str, Any], text: str) -> None:
    with pytest.raises(StatusError) as caught:
        check_range_stream(RangeRequest(key=b"k", **fields))
    assert (caught.value.status.name, caught.value.message) == ("UNIMPLEMENTED", text)


def test_stream_rejects_empty_key() -> None:
    with pytest.raises(EmptyKeyError):
        check_range_stream(RangeRequest(min_mod_revision=1))


@settings(max_examples=60)
@given(
    keys=st.lists(st.binary(min_size=1, max_size=3), max_size=40),
    deleted=st.lists(st.binary(min_size=1, max_size=2), max_size=5),
    start=st.binary(min_size=1, max_size=2),
    end=st.binary(max_size=2),
    limit=st.integers(0, 30),
    back=st.integers(0, 20),
    target=st.sampled_from([1, 40, 4096]),
)
def test_random_stream_equals_range(
    keys: list[bytes],
    deleted: list[bytes],
    start: bytes,
    end: bytes,
    limit: int,
    back: int,
    target: int,
) -> None:
    with open_client() as client:
        for key in keys:
            client.put(key, key * 3)
        for key in deleted:
            client.delete(key, key + b"\xff")
        revision = max(client.store.revision - back, 1)
        request = {"key": start, "range_end": end, "limit": limit, "revision": revision}
        assert merged(chunks(client, bytes_target=target, **request)) == client.range(**request)


@pytest.mark.parametrize("target", ["VERSION", "CREATE", "MOD", "VALUE"])
def test_sort_target_without_order_sorts_as_range_or_is_rejected(
    client: Client, target: str
) -> None:
    for number in (7, 3, 14, 3, 9, 0, 12, 5, 1, 13, 8, 2, 11, 4, 10, 6):
        client.put(b"s%02d" % number, b"%d" % (number * 7 % 5))
    fields: dict[str, Any] = {"key": b"s", "range_end": b"t", "sort_target": target}
    for limit in (0, 12):
        wanted = apply_range(client.store, RangeRequest(**fields, limit=limit))
        assert merged(chunks(client, **fields, limit=limit)) == RangeResponse.FromString(wanted)
    for number in range(KEYS_AT_ONCE_MAX):
        client.put(b"s%03d" % number, b"")
    with pytest.raises(StatusError, match="does not support custom sort orders"):
        chunks(client, **fields)
