"""Both layouts hold the same rows, and the split one takes no more space than stock's file."""

from itertools import chain
from random import Random

import lmdb
import pytest

from kvorum.errors import ConfigError, CorruptionError
from kvorum.mvcc.revision import row_key
from kvorum.storage import Backend
from kvorum.storage.buckets import KEY
from kvorum.storage.bulk import BulkWriter, copy_database
from kvorum.storage.layouts import LAYOUTS, SPLIT, TAIL_TABLES, Splitter, marker_of, tail_key
from kvorum.storage.lmdb_file import LmdbFile
from tests.support.mvcc.stores import open_client
from tests.support.seeds import SEED

EDGES = (1, 2013, 2525, 4080, 6099, 6611, 8176, 10_195, 40_944)
"""The sizes at which a value's parts change."""


def write(path, rows, layout=SPLIT):
    with BulkWriter(path, layout=layout) as writer:
        writer.add(KEY, rows)
        writer.finish()
    return path


def rows_of(path, start=b""):
    with LmdbFile.open(path) as file:
        return list(chain.from_iterable(file.rows(KEY.name, start)))


@pytest.mark.parametrize("page_bytes", [4096, 16_384])
def test_every_size_is_joined_as_it_was_split(tmp_path, page_bytes):
    splitter, noise = Splitter(tmp_path, SPLIT, page_bytes), Random(SEED).randbytes(2 * page_bytes)
    for size in range(splitter.head_bytes_min, len(noise)):
        head, *tails = splitter.split(row_key(5), noise[:size])
        lookups = [{tail_key(row_key(5), n): tail}.get for n, tail in enumerate(tails)]
        assert splitter.join(row_key(5), head, lookups) == noise[:size]


@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_reader_agrees_with_a_dict(tmp_path, layout):
    rng, model, path = Random(SEED), {}, write(tmp_path / "db", [], layout)
    with Backend.open(path, fsync=False) as backend:
        for main in range(1, 400):
            row = row_key(main, rng.choice((0, 1, 65_535, 65_536))) + b"t" * (rng.random() < 0.1)
            if model and rng.random() < 0.4:
                row = rng.choice(list(model))
            if row in model and rng.random() < 0.7:
                backend.delete(KEY, row)
                del model[row]
            else:
                model[row] = rng.randbytes(rng.choice(EDGES) + rng.randint(-1, 1))
                backend.put(KEY, row, model[row])
            if rng.random() < 0.1:
                backend.commit()
        backend.commit()
        rows, keys = sorted(model.items()), rng.sample(list(model), len(model))
        values = [model[key] for key in keys]
        assert (backend.range(KEY, b"", None), backend.count(KEY)) == (rows, len(rows))
        assert backend.get_many(KEY, keys) == backend.revisions_within(keys, 1 << 30) == values
        assert [backend.get(KEY, key) for key in keys] == values
    assert rows_of(path, rows[50][0]) == rows[50:]
    with LmdbFile.open(path) as file:
        assert (file.layout, file.last(KEY.name)) == (layout, rows[-1])
        for other in LAYOUTS:
            copy_database(file, tmp_path / f"{other}", layout=other)
            assert rows_of(tmp_path / f"{other}") == rows


@pytest.mark.parametrize("pages", [1, 2, 3, 5])
def test_rows_that_fill_the_pages_of_stock_take_at_most_a_percent_more(tmp_path, pages):
    """A bbolt leaf has a header of 16 bytes and two rows, with 33 more each; 111 fit a branch."""
    rows = [(row_key(main), bytes(pages * 2048 - 41)) for main in range(4000)]
    stock_bytes = len(rows) / 2 * (pages + 1 / 111) * 4096
    empty_bytes = write(tmp_path / "empty", rows[:1]).stat().st_size
    assert write(tmp_path / "db", rows).stat().st_size - empty_bytes <= 1.01 * stock_bytes


def test_compaction_of_keys_that_were_written_in_random_order_hardly_grows_the_file():
    with open_client() as client:
        for number in 2 * Random(SEED).sample(range(3000), 3000):
            client.put(b"%d" % number, bytes(300))
        client.backend.commit()
        before = client.backend.size()
        client.store.compact(client.store.revision)
        while client.store.step_compaction(200):
            client.backend.commit()
        assert client.backend.size() < 1.05 * before


@pytest.mark.parametrize("table", [0, 1])
def test_missing_tail_is_corruption(tmp_path, table):
    path = write(tmp_path / "db", [(row_key(2), bytes(6200))])
    with lmdb.open(str(path), subdir=False, max_dbs=1) as env, env.begin(write=True) as txn:
        assert txn.delete(tail_key(row_key(2), table), db=env.open_db(TAIL_TABLES[table], txn))
    with pytest.raises(CorruptionError, match="a part of the row"):
        rows_of(path)
    with Backend.open(path) as backend, pytest.raises(CorruptionError, match="a part of the row"):
        backend.get(KEY, row_key(2))


@pytest.mark.parametrize("open_file", [Backend.open, LmdbFile.open])
def test_layout_of_a_later_release_is_refused_unchanged(tmp_path, open_file):
    path = write(tmp_path / "db", [])
    with lmdb.open(str(path), subdir=False) as env, env.begin(write=True) as txn:
        txn.put(KEY.name, marker_of(3))
    before = path.read_bytes()
    with pytest.raises(ConfigError, match="has database layout 3"):
        open_file(path)
    assert path.read_bytes() == before
