"""Deletes leave pages well filled, and change no other row."""

from __future__ import annotations

import signal
import sys
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from kvorum.errors import CorruptionError
from kvorum.storage import Backend
from kvorum.storage.batch import Batch
from kvorum.storage.buckets import KEY
from kvorum.storage.bulk import BulkWriter
from kvorum.storage.layouts import LAYOUTS, SPLIT
from kvorum.storage.lmdb_file import LmdbFile
from tests.support.programs import run_python
from tests.support.rows import revision_key
from tests.support.seeds import SEED
from tests.unit.storage.test_online_defrag import bring_over, copied, hold, install

Model = dict[bytes, bytes]
SIZES = (0, 30, 500, 1_000, 1_300, 2_012, 2_013, 2_014, 2_400, 4_080, 4_500, 6_099, 6_300, 9_000)
"""With those at which a value gets overflow pages or another tail."""


def draw(rng: Random, count: int, sizes=SIZES, first: int = 2) -> Model:
    return {revision_key(first + n, 0): rng.randbytes(rng.choice(sizes)) for n in range(count)}


def create(path: Path, rows: Model, layout: int = SPLIT) -> Path:
    with BulkWriter(path, layout=layout) as writer:
        writer.add(KEY, list(rows.items()))
        writer.finish()
    return path


def delete_some(backend: Backend, rows: Model, rng: Random, share: float) -> None:
    for key in [key for key in rows if rng.random() < share]:
        backend.delete(KEY, key)
        del rows[key]
    backend.commit()


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("size", [1_050, 1_950, 5_200])
def test_pages_stay_filled(path: Path, layout: int, size: int) -> None:
    rng = Random(1)
    rows = draw(rng, 1_500, [size])
    with Backend.open(create(path, rows, layout), fsync=False) as backend:
        for _ in range(4):
            delete_some(backend, rows, rng, 0.3)
        with LmdbFile.open(create(path.with_name("packed"), rows, layout)) as packed:
            excess = backend.size_in_use() - packed.size_in_use_bytes()
    assert excess < 0.7 * len(rows) * (size % 4_096)


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("seed", range(SEED, SEED + 3))
def test_rows_match_a_model_also_during_a_defragmentation(path: Path, layout, seed) -> None:
    rng, rows = Random(seed), {}
    with Backend.open(create(path, rows, layout), fsync=False) as backend:
        for turn in range(20):
            added = draw(rng, rng.randrange(100), first=2 + 100 * turn)
            added |= {key: rng.randbytes(rng.choice(SIZES)) for key in rows if rng.random() < 0.02}
            for key, value in added.items():
                backend.put(KEY, key, value)
            rows |= added
            backend.delete(KEY, revision_key(rng.randrange(2_100), 1))  # no such row
            if turn % 7 == 2:
                backend.skip_packing()
            delete_some(backend, rows, rng, rng.choice([0.01, 0.1, 0.1, 0.4, 0.9]))
            if turn == 8:
                rewrite = copied(backend, path.with_name("copy"))
            elif turn in {10, 11}:
                bring_over(backend, rewrite)
            elif turn == 14:
                hold(backend, rewrite)
                bring_over(backend, rewrite)
                install(backend, rewrite)
            assert dict(backend.range(KEY, b"", None)) == rows
    with LmdbFile.open(path) as file:  # it also finds tails without a head
        assert {key: value for some in file.rows(KEY.name) for key, value in some} == rows


@pytest.mark.pure
def test_delete_without_packing_takes_one_call_for_a_row_without_tails(path: Path) -> None:
    """Packing is skipped when the committer is late, and each call waits for the GIL."""
    rows, calls = draw(Random(1), 1_000, [1_000] * 99 + [5_200]), []

    def count(_frame, event, function) -> None:
        if event == "c_call" and function.__name__ in {"delete", "set_range"}:
            calls.append(function)

    with Backend.open(create(path, rows), fsync=False) as backend:
        batch = Batch()
        batch.rows[KEY.index], batch.packs = dict.fromkeys(rows), False
        sys.setprofile(count)
        try:
            backend._environment.write(batch)
        finally:
            sys.setprofile(None)
    assert len(rows) < len(calls) < 1.1 * len(rows)


def readable(backend: Backend, keys: Model) -> Model:
    found = {}
    for key in keys:
        backend._environment.refresh()  # an error ends the read transaction
        with suppress(CorruptionError):
            found[key] = backend.get(KEY, key)
    return {key: value for key, value in found.items() if value is not None}


@pytest.mark.parametrize("seed", range(SEED, SEED + 30))
def test_damaged_key_changes_no_other_value(path: Path, seed: int) -> None:
    rng = Random(seed)
    rows = draw(rng, 60, rng.choice([[1_000], [900, 1_300, 1_900]]))
    key = rng.choice(list(rows)[:-1])
    wrong = revision_key(rng.choice([1, rng.randrange(2, 62), 1 << 40]), rng.randrange(2))
    path.write_bytes(create(path, rows).read_bytes().replace(key + rows[key], wrong + rows[key]))
    rows.pop(wrong, None)
    with Backend.open(path, fsync=False) as backend:
        before = dict(rows)
        for turn in range(3):
            delete_some(backend, rows, rng, rng.choice([0.05, 0.3]))
            after = readable(backend, before)
            assert after.items() <= before.items()
            # Until LMDB copies it into a branch page, it hides only nearby rows from their deletes.
            assert turn or len(after.keys() - rows.keys()) <= 6


DELETE = """
import pathlib, resource, sys
from kvorum.storage import Backend
from kvorum.storage.buckets import KEY

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
with Backend.open(pathlib.Path(sys.argv[1]), fsync=False) as backend:
    backend.delete(KEY, bytes.fromhex(sys.argv[2]))
"""


@pytest.mark.parametrize("step", [-1, 1])
@pytest.mark.parametrize("fill", [b"\0", b"\xff"])
def test_damaged_page_changes_no_other_value(path: Path, step: int, fill: bytes) -> None:
    """LMDB reports most damage, but aborts the process if a cursor steps into a zeroed page."""
    rows = draw(Random(1), 60, [1_000])
    data = bytearray(create(path, rows).read_bytes())
    start = data.index(rows[revision_key(30, 0)]) // 4_096 * 4_096
    data[start : start + 4_096] = fill * 4_096
    path.write_bytes(data)
    intact, number = {key: value for key, value in rows.items() if value in data}, 30
    while revision_key(number, 0) not in intact:
        number += step
    number += step  # LMDB itself reads the next page after deleting the last row of one
    done = run_python("-c", DELETE, path, revision_key(number, 0).hex())
    if done.returncode == 0:
        del intact[revision_key(number, 0)]
    else:
        assert (fill, done.returncode) == (b"\0", -signal.SIGABRT), done.stderr
    with Backend.open(path, fsync=False) as backend:
        assert readable(backend, rows) == intact
