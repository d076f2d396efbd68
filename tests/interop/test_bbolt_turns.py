"""The engine takes turns on one file with Go's bbolt, and with stock etcd."""

import json
from base64 import b64decode, b64encode
from contextlib import closing

import pytest

from kvorum.mvcc.revision import row_key
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.storage.batch import Batch
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.buckets import BUCKETS, KEY
from tests.support.calls import Calls
from tests.support.cluster import start_member
from tests.support.programs import run_program
from tests.support.seeds import seeds
from tests.support.stock import require_bbolt
from tests.support.storage.bbolt import forge
from tests.support.storage.bbolt.model import Model, check_shape, contents_of


def go_turn(path, batches, *flags):
    """Commit each batch with Go's bbolt. Return the contents that it has read before and after."""

    def text(data):
        return None if data is None else b64encode(data).decode()

    def changes(batch):
        return [
            {"Bucket": bucket.name.decode(), "Key": text(key), "Value": text(value)}
            for bucket in BUCKETS
            for key, value in batch.rows[bucket.index].items()
        ]

    def contents(line):
        found = {}
        for row in json.loads(line):
            rows = found.setdefault(row["Bucket"].encode(), {})
            rows[b64decode(row["Key"])] = b64decode(row["Value"])
        return found

    typed = "\n".join(json.dumps(changes(batch)) for batch in batches)
    done = run_program(require_bbolt() / "turn", *flags, path, input=typed)
    assert done.returncode == 0, done.stderr
    return [contents(line) for line in done.stdout.splitlines()]


def check(path):
    done = run_program(require_bbolt() / "bbolt", "check", path)
    assert (done.returncode, done.stdout) == (0, "OK\n"), done.stderr


def test_engine_and_bbolt_take_turns_on_one_file(tmp_path):
    for seed in seeds(6):
        page_size = (1024, 4096, 1024, 16384, 1024, 65536)[seed % 6]
        model = Model(seed, page_size, rows_max=300 if page_size <= 4096 else 20)
        path, random = tmp_path / f"{seed}.db", model.random
        for _ in range(8):
            before, batches = model.contents, [model.draw() for _ in range(random.randint(1, 3))]
            flags = f"-page-size={page_size}", f"-freelist={random.random() < 0.5}"
            assert go_turn(path, batches, *flags) == [before, model.contents]
            check(path)
            with closing(Engine.open(path, fsync=False)) as engine:
                assert contents_of(engine) == model.contents
                for _ in range(random.randint(1, 4)):
                    engine.write(model.draw())
                    engine.refresh()
                assert contents_of(engine) == model.contents
            check(path)
        assert go_turn(path, [])[0] == model.contents


@pytest.mark.parametrize("count", [3, 5, 7, 9])
def test_bbolt_deletes_from_a_bulk_written_file_with_long_keys(tmp_path, count):
    rows = forge.rows_of(2 * count, prefix=bytes(2000))
    path, batch = forge.write(tmp_path, forge.build({b"key": rows}, 4096)), Batch()
    check_shape(path)
    batch.rows[KEY.index][rows.pop()[0]] = None
    assert go_turn(path, [batch])[1] == {b"key": dict(rows)}


@pytest.mark.parametrize("kind", ["stock3.4", "stock3.5", "stock3.6", "stock3.7"])
def test_stock_member_serves_and_compacts_what_the_engine_wrote(kind):
    with start_member(kind) as member:
        with Calls(member.target) as calls:
            revision = calls.put(b"stock", b"1").header.revision
        member.terminate()
        path, values = member.data_dir / "member/snap/db", {b"stock": b"1"}
        with closing(Engine.open(path)) as engine:
            for _ in range(10):
                batch = Batch()
                for number in range(200):
                    revision += 1
                    key = b"key%d" % (revision % 700)
                    values[key] = b"%d" % revision * number
                    pair = KeyValue(key=key, value=values[key], mod_revision=revision, version=1)
                    batch.rows[KEY.index][row_key(revision)] = pair.SerializeToString()
                engine.write(batch)
                engine.refresh()
        member.restart()
        with Calls(member.target) as calls:
            calls.compact(calls.put(b"stock", b"1").header.revision, physical=True)
            assert {one.key: one.value for one in calls.get(b"\0", b"\0").kvs} == values
        member.terminate()
        check(path)
        with closing(Engine.open(path)) as engine:
            assert engine.count(KEY) == len(values)
