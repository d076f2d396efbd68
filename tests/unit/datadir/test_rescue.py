"""A rescue keeps every sound key, and names what it cannot keep."""

from contextlib import closing
from itertools import product
from random import Random

import pytest

from kvorum.datadir.rescue import rescue_database
from kvorum.errors import CorruptionError
from kvorum.mvcc import saved_index
from kvorum.mvcc.keyvalue import parse
from kvorum.mvcc.store import Store
from kvorum.mvcc.write import put_fast
from kvorum.proto.auth_pb2 import User
from kvorum.storage import buckets
from kvorum.storage.backend import Backend
from tests.support.seeds import seeds
from tests.support.storage.bbolt import forge
from tests.support.storage.bbolt.damage import DAMAGES, flip_after, overwrite, places_of
from tests.support.storage.bbolt.model import contents_in

LEASE_ID = 0x1122334455667788


class AnyLease:
    def exists(self, _):
        return True

    def attach(self, *_):
        pass

    detach = attach


def write_history(path, random, *, saves_index=False):
    """Put and delete a few keys many times. Return the live ones."""
    live = {}
    with closing(Backend.open(path, fsync=False)) as backend:
        store = Store(backend, AnyLease())
        for number in range(120):
            key = b"key%d" % random.randrange(40)
            if random.random() < 0.2 and live.pop(key, None):
                writer = store.begin()
                writer.delete_range(key, None)
                writer.end()
            else:
                live[key] = b"value %d;" % number + b"x" * random.choice((5, 300, 5000))
                put_fast(store, key, live[key])
        if saves_index:
            backend.set_stamp(mark := b"m" * saved_index.MARK_BYTES)
            with closing(saved_index.Saving(store, mark)) as saving:
                path.with_name(saved_index.NAME).write_bytes(b"".join(saving.chunks()))
    return live


def rescue(path):
    (target := path.with_name("rescued")).unlink(missing_ok=True)
    losses = rescue_database(path, target, 77)
    return contents_in(target), "\n".join(losses)


def keys_in(contents):
    return {kv.key: kv for kv in map(parse, contents.get(b"key", {}).values())}


@pytest.mark.slow
@pytest.mark.parametrize("saves_index", [False, True])
def test_each_key_is_right_or_reported(tmp_path, saves_index):
    for seed in seeds(1):
        random, path = Random(seed), tmp_path / f"{seed}" / "db"
        path.parent.mkdir()
        live = write_history(path, random, saves_index=saves_index)
        sound, places = path.read_bytes(), [one for one in places_of(path) if one.bucket == b"key"]
        for damage, _ in product(DAMAGES.values(), range(12)):
            path.write_bytes(sound)
            damage(path, random.choice(places), random)
            contents, report = rescue(path)
            found = keys_in(contents)
            for key in {*live, *found}:
                if key in found and found[key].value != live.get(key):
                    assert not saves_index or "from" in report, (key, report)
                    assert "may have an older value" in report, (key, report)
                elif key not in found and f"the key '{key.decode()}'," not in report:
                    assert "of unknown keys" in report, (key, report)


@pytest.mark.parametrize(("distance", "bit"), [(0, 0), (-2, 1), (-9, 0), (-13, 2), (-16, 0)])
def test_key_whose_newest_row_is_damaged_is_left_out_and_named(tmp_path, distance, bit):
    """The bit is in the value, its length, the user's key, the key's length, or the row key."""
    with closing(Backend.open(path := tmp_path / "db", fsync=False)) as backend:
        store = Store(backend, AnyLease())
        for key, value in ((b"k0", b"other"), (b"k1", b"older"), (b"k1", b"newest"), (b"k2", b"")):
            put_fast(store, key, value)
    flip_after(path, b"newest", distance, bit)
    contents, report = rescue(path)
    assert [*keys_in(contents)] == [b"k0", b"k2"]
    assert report == "the key 'k1', whose newest revision 4 is damaged"


@pytest.mark.parametrize(
    ("sound", "damaged", "expected"),
    [
        (b"newest", b"garbag", "the key 'k1', whose newest revision 4 is damaged"),
        (b"k1", b"zz", "below 4 may have an older value"),
        (b"k1", b"k2", "below 4 may have an older value"),
    ],
)
def test_garbage_in_a_row_never_names_another_key(tmp_path, sound, damaged, expected):
    with closing(Backend.open(path := tmp_path / "db", fsync=False)) as backend:
        store = Store(backend, AnyLease())
        for key, value in ((b"k2", b"other"), (b"k1", b"older"), (b"k1", b"newest"), (b"k3", b"")):
            put_fast(store, key, value)
    overwrite(path, path.read_bytes().rindex(sound), damaged)
    contents, report = rescue(path)
    assert expected in report
    assert b"k2" in keys_in(contents)


def test_flipped_bit_in_a_branch_loses_nothing(tmp_path):
    live = write_history(path := tmp_path / "db", Random(1))
    branch = next(place for place in places_of(path) if place.kind == "branch")
    DAMAGES["a flipped bit before the keys"](
        path, branch._replace(start=branch.start + 16), Random(1)
    )
    contents, report = rescue(path)
    assert ({key: kv.value for key, kv in keys_in(contents).items()}, report) == (live, "")


def with_small_rows(path):
    with closing(Backend.open(path, fsync=False)) as backend:
        put_fast(Store(backend, AnyLease()), b"leased", b"", LEASE_ID)
        backend.put(buckets.LEASE, buckets.lease_key(LEASE_ID), b"lease row")
        backend.put(buckets.AUTH, buckets.AUTH_ENABLED, b"\1")
        backend.put(buckets.AUTH_USERS, b"root", User(name=b"root").SerializeToString())
        backend.put(buckets.META, buckets.CONSISTENT_INDEX, buckets.encode_u64(5))
    return {place.bucket: place for place in places_of(path)}


def test_lost_pages_never_turn_authentication_off(tmp_path):
    places = with_small_rows(path := tmp_path / "db")
    for bucket in (b"auth", b"authUsers"):
        overwrite(path, places[bucket].start, bytes(4096))
    contents, report = rescue(path)
    assert contents[b"auth"] == {buckets.AUTH_ENABLED: b"\1"}
    assert User.FromString(contents[b"authUsers"][b"root"]).options.no_password
    assert "whether authentication was enabled; it is now" in report


def test_keys_of_a_lost_lease_are_left_out_and_no_entry_is_applied_twice(tmp_path):
    with_small_rows(path := tmp_path / "db")
    flip_after(path, b"lease row")
    flip_after(path, buckets.CONSISTENT_INDEX)
    contents, report = rescue(path)
    assert not keys_in(contents)
    assert contents[b"meta"][buckets.CONSISTENT_INDEX] == buckets.encode_u64(77)
    for text in (f"the lease {LEASE_ID:x}", "the key 'leased'", "that only the WAL has"):
        assert text in report


@pytest.mark.parametrize("has_checksums", [True, False])
@pytest.mark.parametrize("kept", [0, 5, 8])
def test_leaf_that_bbolt_surgery_has_cut_keeps_its_other_rows(tmp_path, kept, has_checksums):
    """`clear-page` and `clear-page-elements` up to the last row only lower the count."""
    with closing(Backend.open(path := tmp_path / "db", fsync=False)) as backend:
        store = Store(backend, AnyLease())
        for number in range(9):
            put_fast(store, b"key%d" % number, b"x" * 200)
    if not has_checksums:
        path.write_bytes(forge.without_checksums(path.read_bytes()))
    (leaf,) = [one for one in places_of(path) if one.bucket == b"key"]
    overwrite(path, leaf.start + 10, kept.to_bytes(2, "little"))
    with pytest.raises(CorruptionError, match="`bbolt compact`"):
        Backend.open(path)
    contents, report = rescue(path)
    assert [*keys_in(contents)] == [b"key%d" % number for number in range(kept)]
    assert "unknown keys" in report


def test_row_that_is_marked_as_lost_is_reported(tmp_path):
    with closing(Backend.open(path := tmp_path / "db", fsync=False)) as backend:
        store = Store(backend, AnyLease())
        for key in (b"a", b"b", b"c"):
            put_fast(store, key, b"value")
        backend.mark_lost(store.index.row_at(b"b", store.revision))
    contents, report = rescue(path)
    assert ([*keys_in(contents)], "revisions 3 to 3" in report) == ([b"a", b"c"], True), report
