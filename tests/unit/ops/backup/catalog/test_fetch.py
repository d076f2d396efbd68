"""Segments in an object store are read ahead, and are the same as if they were not."""

import threading
from hashlib import sha256
from io import BytesIO
from random import Random
from types import SimpleNamespace

import pytest

from kvorum.errors import CorruptionError
from kvorum.ops.backup.catalog.fetch import HEAD_BYTES, ChainReader, download, read_heads
from kvorum.ops.backup.catalog.layout import Segment
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.remote import READS_MAX
from kvorum.ops.backup.stores.store import open_store, put_bytes
from tests.support.packages import needs

pytestmark = needs("fsspec")
BACKUP = SimpleNamespace(directory="backup", revision=0)


@pytest.fixture
def store(tmp_path):
    store = open_store(f"memory://{tmp_path.name}")
    yield store
    for name in store.names(BACKUP.directory):
        store.remove(name)


def stored(store, contents):
    segments = []
    for number, content in enumerate(contents, 1):
        put_bytes(store, f"backup/{number}", content)
        span = {"first": number, "last": number, "begin_ms": 0, "end_ms": 0}
        segments.append(Segment(name=str(number), sha256=sha256(content).hexdigest(), **span))
    return segments


def fetched(store, segments):
    for segment, head in zip(segments, read_heads(store, BACKUP, segments), strict=True):
        download(store, f"backup/{segment.name}", segment.sha256, target := BytesIO(), head)
        yield target.getvalue()


def test_small_segments_take_one_request_each_and_many_at_a_time(store, monkeypatch, tmp_path):
    contents = [b"%d" % number for number in range(2 * READS_MAX)]
    segments, read_head = stored(store, contents), store.read_head
    together = threading.Barrier(READS_MAX, timeout=60)

    def read_together(*arguments):
        together.wait()
        return read_head(*arguments)

    monkeypatch.setattr(store, "read_head", read_together)
    monkeypatch.setattr(store, "open", None)
    assert list(fetched(store, segments)) == contents
    ChainReader(store, BACKUP, None).fetch_segments(segments, tmp_path / "changes")


def test_large_segment_is_read_whole(store):
    contents = [b"before", Random(1).randbytes(HEAD_BYTES + 1), b"after"]
    assert list(fetched(store, stored(store, contents))) == contents


def test_failed_read_ahead_is_repeated(store, monkeypatch):
    def refuse(*_):
        raise StoreError("slow down")

    monkeypatch.setattr(store, "read_head", refuse)
    assert list(fetched(store, stored(store, [b"a", b"b"]))) == [b"a", b"b"]


def test_damaged_segment_is_named_after_the_sound_ones(store):
    contents = fetched(store, stored(store, [b"a", b"b", b"c"]))
    put_bytes(store, "backup/2", b"x")
    assert next(contents) == b"a"
    with pytest.raises(CorruptionError, match="backup/2"):
        next(contents)


@pytest.mark.parametrize("name", ["s3", "gs", "memory"])
def test_directory_may_have_the_name_of_a_protocol(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / name).mkdir()
    directory = open_store(name)
    assert list(fetched(directory, stored(directory, [b"a", b"b"]))) == [b"a", b"b"]
