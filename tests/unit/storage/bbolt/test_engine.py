import errno
import os
from contextlib import closing
from dataclasses import replace
from random import Random

import pytest

from kvorum.errors import ConfigError
from kvorum.mvcc.revision import row_key
from kvorum.runtime import clock
from kvorum.storage.backend import Backend
from kvorum.storage.batch import Batch
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.bbolt.format import KEY_BYTES_MAX
from kvorum.storage.buckets import AUTH_USERS, BUCKETS, KEY
from tests.support.cases import for_each
from tests.support.seeds import seeds
from tests.support.storage.bbolt import forge
from tests.support.storage.bbolt.model import Model, check_shape, contents_in, contents_of, create


def commit(engine, rows, bucket=KEY):
    batch = Batch()
    batch.rows[bucket.index].update(rows)
    engine.write(batch)
    engine.refresh()


def check_reads(engine, model):
    contents, random = model.contents, model.random
    assert contents_of(engine, random.choice((7, 1000))) == contents
    for bucket in BUCKETS:
        rows = contents.get(bucket.name, {})
        assert (engine.count(bucket), engine.last_key(bucket)) == (
            len(rows),
            max(rows, default=b""),
        )
        keys = random.sample(sorted(rows), min(len(rows), 20))
        keys += [b"\0", b"\xff" * 9, *(key[:-1] for key in keys), *(key + b"\0" for key in keys)]
        assert [engine.get(bucket, key) for key in keys] == [*map(rows.get, keys)]
        start, end = sorted(random.choices(keys, k=2))
        expected = sorted(row for row in rows.items() if start <= row[0] < end)
        assert engine.chunk(bucket, start, end, len(rows) + 1, 1 << 40) == (expected, True)


@pytest.mark.slow
def test_engine_equals_a_dict_through_commits_pins_and_reopenings(tmp_path):
    heights = set()
    for seed in seeds(12):
        page_size = (1024, 4096, 1024, 2048, 1024, 65536)[seed % 6]
        path, pins = create(tmp_path / "db", page_size), []
        model = Model(seed, page_size, rows_max=300 if page_size <= 4096 else 20)
        engine, random = Engine.open(path, fsync=False), model.random
        for _ in range(40):
            before = model.contents
            engine.write(model.draw())
            assert contents_of(engine) == before
            engine.refresh()
            check_reads(engine, model)
            used_pages, height = check_shape(path)
            assert engine.size_in_use_bytes() == used_pages * page_size <= engine.size_bytes
            heights.add(height)
            if random.random() < 0.2:
                pins.append((engine.open_view(), model.contents))
            is_reopened = random.random() < 0.1
            while pins and (is_reopened or random.random() < 0.2):
                view, contents = pins.pop(random.randrange(len(pins)))
                assert contents_in(path, view.meta) == contents
                view.release()
            assert engine.open_readers() == 1 + len(pins)
            if is_reopened:
                engine.close()
                engine = Engine.open(path, fsync=False)
        engine.close()
        assert contents_in(path) == model.contents
    assert heights >= {1, 2, 3, 4}


def test_pinned_view_holds_only_its_own_pages(tmp_path):
    with closing(Engine.open(create(tmp_path / "db", 4096), fsync=False)) as engine:
        rows = dict(forge.rows_of(500, 400))
        commit(engine, rows)
        view, size = engine.open_view(), engine.size_bytes
        for number in range(10):
            commit(engine, dict.fromkeys(rows, bytes([number]) * 400))
        assert engine.size_bytes <= 3 * size  # the pinned commit, the last one and the one before
        assert contents_in(engine.path, view.meta) == {b"key": rows}
        view.release()
        size = engine.size_bytes
        commit(engine, dict(forge.rows_of(900, 400, prefix=b"z")))
        assert engine.size_bytes == size


def test_reads_keep_their_commit_until_a_refresh(tmp_path):
    with closing(Engine.open(create(tmp_path / "db", 4096), fsync=False)) as engine:
        rows = dict(forge.rows_of(50, 400))
        commit(engine, rows)
        for number in range(3):
            batch = Batch()
            batch.rows[KEY.index].update(dict.fromkeys(rows, bytes([number]) * 400))
            engine.write(batch)
            assert contents_of(engine) == {b"key": rows}


def test_first_commit_keeps_the_stored_freelist_of_the_commit_before(tmp_path):
    """Stock reads it after a power loss during that commit."""
    data = forge.build({b"key": forge.rows_of(50)})
    forge.add_freelist(data, [])
    with closing(Engine.open(forge.write(tmp_path, data))) as engine:
        commit(engine, {b"a": b"1"})
    assert contents_in(engine.path, forge.meta_of(data)) == {b"key": dict(forge.rows_of(50))}


@for_each("value_bytes", [100, 1950, 2100, 4000, 6060, 10_150, 16_500])
def test_appends_and_scattered_deletes_leave_full_pages(tmp_path, value_bytes):
    keys = [row_key(revision) for revision in range(600)]
    with closing(Engine.open(create(tmp_path / "db", 4096), fsync=False)) as engine:
        for start in range(0, 600, 30):
            commit(engine, dict.fromkeys(keys[start : start + 30], bytes(value_bytes)))
        for deleted in ([], keys[::3], keys[1::3]):
            for start in range(0, len(deleted), 50):
                commit(engine, dict.fromkeys(deleted[start : start + 50]))
            rows_bytes = engine.count(KEY) * (16 + 17 + value_bytes)
            assert engine.size_in_use_bytes() <= 1.15 * rows_bytes + 8 * 4096


def test_append_does_not_copy_a_large_last_value(tmp_path):
    with closing(Engine.open(create(tmp_path / "db", 4096), fsync=False)) as engine:
        commit(engine, {b"a": bytes(1 << 20)})
        commit(engine, {b"b": b"small"})
        assert engine.size_bytes < 1.1 * (1 << 20)


def test_reads_end_at_their_limits(tmp_path, monkeypatch):
    rows = forge.rows_of(50, 100)
    keys, values = map(list, zip(*rows, strict=True))
    with closing(Engine.open(forge.write(tmp_path, forge.build({b"key": rows})))) as engine:
        assert engine.chunk(KEY, b"", None, 3) == (rows[:3], False)
        chunk, is_done = engine.chunk(KEY, keys[5], None, 50, 1)
        assert (chunk, is_done) == (rows[5 : 5 + len(chunk)], False)
        assert 0 < len(chunk) * 100 <= 4096, "it ends with its first leaf"
        with closing(Backend(engine)) as backend:
            assert backend.revisions_within(keys, 201) == values[:3]
            assert backend.revisions_within([*keys[:2], b"missing", *keys], 10**6) == values[:2]
            monkeypatch.setattr(clock, "READ_STEP_S", 0)
            assert backend.revisions_within(keys, 10**6) == values[:1]
            assert engine.chunk(KEY, keys[5], None, 50) == (chunk, False)


@pytest.mark.parametrize("value_bytes", [10, 400, 3000])
def test_get_does_not_depend_on_the_get_before(tmp_path, value_bytes):
    keys = [key for key, _ in forge.rows_of(400)] + [b"\xff", b"\xff\xff", b"\xff\xff\0"]
    rows = {key: key * (value_bytes // 9) for key in keys[1::2]}
    shuffled = Random(value_bytes).sample(keys, len(keys))
    with closing(Engine.open(create(tmp_path / "db", 1024), fsync=False)) as engine:
        for changes in (rows, dict.fromkeys(shuffled[:150]), dict.fromkeys(shuffled[300:], b"")):
            commit(engine, changes)
            expected = contents_of(engine)[b"key"]
            for key in (*keys, *reversed(keys), *shuffled):
                assert engine.get(KEY, key) == expected.get(key), key


def test_first_commit_on_a_snapshot_keeps_its_newest_meta_page(tmp_path):
    """In a snapshot of stock's, page 0 is the newer one, whether its ID is even or odd."""
    data = forge.build({b"key": forge.rows_of(50)})
    for number, txid in enumerate((7, 6)):
        forge.put_meta(data, replace(forge.meta_of(data), txid=txid), number)
    with closing(Engine.open(forge.write(tmp_path, data))) as engine:
        commit(engine, {b"a": b"1"})
    written = engine.path.read_bytes()
    assert [forge.meta_of(written, number).txid for number in (0, 1)] == [7, 9]


def test_file_with_a_foreign_bucket_is_refused_unchanged(tmp_path):
    data = forge.build({b"key": forge.rows_of(2), b"other": []})
    with pytest.raises(ConfigError, match="the bucket b'other', which is not etcd's"):
        Engine.open(path := forge.write(tmp_path, data))
    assert path.read_bytes() == data


def test_failed_commit_leaves_the_last_one_and_ends_all_writes(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "full")

    path = create(tmp_path / "db", 4096)
    for rows, error in (({bytes(KEY_BYTES_MAX + 1): b""}, ConfigError), ({b"b": b""}, OSError)):
        with closing(Engine.open(path)) as engine, monkeypatch.context() as patch:
            commit(engine, {b"a": b"1"}, AUTH_USERS)
            patch.setattr(os, "fdatasync", fail)
            with pytest.raises(error):
                commit(engine, rows, AUTH_USERS)
            with pytest.raises(AssertionError, match="has failed"):
                commit(engine, {b"c": b""})
            assert contents_of(engine) == contents_in(path) == {b"authUsers": {b"a": b"1"}}


def test_short_writes_are_continued(tmp_path, monkeypatch):
    pwrite, rows = os.pwrite, dict(forge.rows_of(50))
    monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: pwrite(fd, data[:700], offset))
    with closing(Engine.open(create(tmp_path / "db", 1024))) as engine:
        commit(engine, rows)
    assert contents_in(engine.path) == {b"key": rows}


def test_backend_reads_the_engine_while_its_thread_commits(tmp_path):
    for seed in seeds(1):
        path, model = create(tmp_path / "db", 1024), Model(seed, 1024)
        limits = {"batch_interval_s": 0, "batch_limit": 100, "batch_bytes": 1 << 20}
        with Backend.open(path, **limits) as backend:
            for _ in range(25):
                for bucket, rows in zip(BUCKETS, model.draw().rows, strict=False):
                    for key, value in rows.items():
                        if value is None:
                            backend.delete(bucket, key)
                        else:
                            backend.put(bucket, key, value)
                backend.maybe_commit_nowait()
                assert dict(backend.range(KEY, b"", None)) == model.contents.get(b"key", {})
        assert contents_in(path) == model.contents
