"""Written bbolt files read back unchanged, for rows of any size."""

import struct
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.storage.bbolt import BoltFile, BoltLayout, write_bolt
from kvorum.storage.bbolt.format import BRANCH, LEAF, NO_FREELIST, PAGE_HEADER
from kvorum.storage.bbolt.layout import CHUNK_BYTES
from tests.support.cases import for_each
from tests.support.rounds import rounds
from tests.support.storage.bbolt.forge import Row, all_rows, build, meta_of, pages_of_type, rows_of

# Sizes around what fills a page, half of one, a quarter (where buckets stop being inline).
_BORDERS = [
    max(0, size // share - overhead + around)
    for size in (1024, 4096)
    for share in (1, 2, 4)
    for overhead in (0, 16, 32, 48)
    for around in (-1, 0, 1)
]
_VALUE_SIZES = st.one_of(st.integers(0, 60), st.sampled_from(_BORDERS), st.integers(0, 20_000))
_KEYS = st.one_of(
    st.binary(min_size=1, max_size=24),
    st.builds(lambda byte, size: bytes([byte]) * size, st.integers(0, 255), st.integers(1, 3000)),
)


@st.composite
def buckets(draw: st.DrawFn) -> dict[bytes, list[Row]]:
    names = draw(st.sets(st.binary(min_size=1, max_size=12), max_size=6))
    made = {}
    for name in names:
        keys = sorted(draw(st.sets(_KEYS, max_size=40)))
        sizes = draw(st.lists(_VALUE_SIZES, min_size=len(keys), max_size=len(keys)))
        made[name] = [(key, key[:1] * size) for key, size in zip(keys, sizes, strict=True)]
    return made


def read(data: bytes) -> dict[bytes, list[Row]]:
    with TemporaryDirectory() as directory:
        path = Path(directory) / "db"
        path.write_bytes(data)
        with BoltFile.open(path) as file:
            assert file.check() == []
            return {name: all_rows(file, name) for name in file.bucket_names()}


@pytest.mark.slow
@settings(max_examples=120)
@given(content=buckets(), page_size=st.sampled_from([1024, 4096, 16384]), dense=st.booleans())
def test_layout_round_trips(content: dict[bytes, list[Row]], page_size: int, dense: bool) -> None:
    assert read(build(content, page_size, dense=dense)) == content


@settings(max_examples=30)
@given(size=st.integers(2040, 20_000))
def test_dense_file_fills_its_overflow_pages(size: int) -> None:
    rows = rows_of(300, size)
    assert len(build({b"b": rows}, 4096, dense=True)) < 1.2 * size * len(rows)


@settings(max_examples=15)
@given(
    count=st.integers(1, 6000), size=st.integers(0, 300), piece=st.integers(1, 700),
    page_size=st.sampled_from([1024, 4096]),
)  # fmt: skip
def test_layout_is_independent_of_row_chunking(
    count: int, size: int, piece: int, page_size: int
) -> None:
    rows = rows_of(count, size)

    def in_pieces() -> Iterator[list[Row]]:
        for start in range(0, count, piece):
            yield rows[start : start + piece]
            yield []

    made = b"".join(BoltLayout([(b"key", in_pieces)], page_size=page_size).chunks())
    assert made == build({b"key": rows}, page_size)
    assert read(made) == {b"key": rows}


@for_each("count", [*range(1, 40), 300, 310, 311, 312, 3000])
def test_no_branch_has_a_single_child(count: int) -> None:
    """Long keys: few children to a branch, so that there are many levels."""
    rows = [(b"%05d" % n + b"k" * 200, b"v" * 300) for n in range(count)]
    data = build({b"key": rows})
    for page_id in pages_of_type(data, BRANCH):
        _, _, children, _ = PAGE_HEADER.unpack_from(data, page_id * 1024)
        assert children >= 2
    assert read(data) == {b"key": rows}


def test_file_without_buckets_is_valid() -> None:
    assert read(build({}, 4096)) == {}


def test_small_buckets_are_inlined() -> None:
    # 19 for the leaf, 20 for the row and 1 of key: 216 bytes of value make a quarter of a page.
    for value_size, pages in ((216, 3), (217, 4)):
        assert len(build({b"b": [(b"k", bytes(value_size))]})) == pages * 1024


def test_pages_are_nine_tenths_full() -> None:
    data = build({b"key": rows_of(20_000, 100)}, 4096)
    leaves = pages_of_type(data, LEAF, 4096)
    element_bytes = 20 + 9 + 100
    per_page = {PAGE_HEADER.unpack_from(data, one * 4096)[2] for one in leaves[:-3]}
    assert per_page == {(4096 * 9 // 10 - 19) // element_bytes}


def test_metas_match_bbolt_stream() -> None:
    data = build({b"key": rows_of(100)}, 4096)
    first, second = meta_of(data, 0), meta_of(data, 1)
    assert first.txid == second.txid + 1
    assert (first.root, first.high_water) == (second.root, second.high_water)
    assert first.high_water * 4096 == len(data)
    assert first.freelist == NO_FREELIST


def test_size_is_known_before_writing() -> None:
    layout = BoltLayout([(b"key", lambda: iter([rows_of(5000)]))])
    chunks = list(layout.chunks())
    assert layout.size_bytes == sum(map(len, chunks))
    assert layout.size_bytes % 4096 == 0
    assert list(layout.chunks()) == chunks, "it can be written twice"


@pytest.mark.parametrize("count", [0, 1, 5000])
def test_file_output_equals_stream_in_one_pass(count: int, tmp_path: Path) -> None:
    path = tmp_path / "db"
    passes = []

    def rows() -> Iterator[list[Row]]:
        passes.append(1)
        yield rows_of(count, 500)

    with path.open("wb") as file:
        sizes = list(write_bolt(file, [(b"key", rows), (b"lease", lambda: iter([]))]))
    assert passes == [1]
    assert sizes[-1] == path.stat().st_size
    assert path.read_bytes() == build({b"key": rows_of(count, 500), b"lease": []}, 4096, dense=True)


@rounds(8_000, 64_000)
def test_memory_does_not_grow_with_the_file(count: int) -> None:
    """At least 40 MB pass through while some MB are held."""
    value = bytes(5120)

    def rows() -> Iterator[list[Row]]:
        for start in range(0, count, 500):
            yield [
                (struct.pack(">Q", n) + b"_" + bytes(8), value) for n in range(start, start + 500)
            ]

    tracemalloc.start()
    try:
        size = 0
        for chunk in BoltLayout([(b"key", rows)]).chunks():
            assert len(chunk) < 3 * CHUNK_BYTES
            size += len(chunk)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert size > count * 5120
    assert peak < 8 * CHUNK_BYTES


def test_large_values_use_overflow_pages() -> None:
    rows = [(b"%d" % n, bytes([n]) * (3 << 20)) for n in range(5)]
    data = build({b"key": rows}, 4096)
    assert read(data) == {b"key": rows}
    assert len(data) < 5 * (3 << 20) + 20 * 4096
