"""Whatever a disk does to a page, each reader gives the same data or a CorruptionError."""

from collections import Counter, defaultdict
from contextlib import closing, suppress
from itertools import chain, product
from random import Random
from unittest.mock import ANY

import pytest

from kvorum.errors import CorruptionError
from kvorum.storage.batch import Batch
from kvorum.storage.bbolt import (
    BoltFile,
    check,
    cursor,
    engine,
    packed_rows,
    pages,
    places,
    scrub,
    transaction,
    tree,
)
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.buckets import BUCKETS, KEY, LEASE
from kvorum.storage.bulk import copy_database
from kvorum.storage.snapshot_stream import SnapshotStream
from tests.support.seeds import seeds
from tests.support.storage.bbolt import forge
from tests.support.storage.bbolt.damage import DAMAGES, flip_after, flip_bit, overwrite, places_of
from tests.support.storage.bbolt.model import contents_in, contents_of, create


class WrongDataError(Exception):
    pass


def commit(live, bucket, rows):
    batch = Batch()
    batch.rows[bucket.index].update(rows)
    live.write(batch)
    live.refresh()


def sound_file(path, random):
    """Give each bucket a branch, leaves and overflow pages, with older copies in free pages."""
    with closing(Engine.open(create(path, 1024), fsync=False)) as live:
        for _, bucket in product(range(3), BUCKETS):
            sizes = [*random.choices((0, 30, 300, 900), k=7), 2500, 950, 3000, 3300]
            values = (forge.as_key_value(random.randbytes(size)) for size in sizes)
            commit(live, bucket, {b"k%x" % at: value for at, value in enumerate(values)})
    return contents_in(path)


def expect(found, expected):
    if found != expected:
        raise WrongDataError


def get_each(live, bucket, rows):
    for key in (*rows, b"a", b"k35", b"z"):
        with suppress(CorruptionError):
            value = live.get(bucket, key)
            if value is not None or bucket is not KEY:  # the store reports a missing revision
                expect(value, rows.get(key))


def copy_each(live, rows):
    for key in rows:
        noted, sizes = live.locator.locate([key], 1)
        if sizes and (values := live.locator.copy([key], noted)):
            expect((values, sizes), ([rows[key]], [len(rows[key])]))


def scan_each(live, bucket, rows):
    for key in rows:
        with suppress(CorruptionError):
            expect(live.chunk(bucket, key, key + b"\0", 10)[0], [(key, rows[key])])


def scrub_errors(live):
    errors, view = [], live.open_view()
    for bucket in BUCKETS:
        start = b""
        while start is not None:
            step = scrub.scrub_step(view, bucket, start)
            errors, start = errors + step.errors, step.next_key
    view.release()
    return errors


def read_live(live, bucket, contents):
    """Read, scrub, and copy the damaged leaf in a commit. Return whether the scrub has objected."""
    rows = contents.get(bucket.name, {})
    get_each(live, bucket, rows)
    scan_each(live, bucket, rows)
    copy_each(live, contents[KEY.name])
    errors = scrub_errors(live)
    try:
        expect(contents_of(live), contents)
    except CorruptionError:
        expect(bool(errors), True)
    with suppress(CorruptionError):
        added = {key + b"+": b"" for key in rows}
        commit(live, bucket, added)
        get_each(live, bucket, rows | added)
    return bool(errors)


def read_offline(path, bucket, contents):
    rows, copy = contents.get(bucket.name, {}), path.with_name("copy")
    with suppress(CorruptionError), BoltFile.open(path, lock=False) as file:
        for key in rows:
            with suppress(CorruptionError):
                expect(file.get(bucket.name, key), rows[key])
        with suppress(CorruptionError):
            expect(file.last(bucket.name), max(rows.items()))
        problems = file.check()
        try:
            expect(dict(chain(*file.rows(bucket.name))), rows)
        except CorruptionError:
            expect(bool(problems), True)
        for write in (copy_database, write_snapshot):
            copy.unlink(missing_ok=True)
            with suppress(CorruptionError):
                write(file, copy)
                expect(contents_in(copy), contents)


def write_snapshot(file, path):
    path.write_bytes(b"".join(SnapshotStream(file).chunks()))


def run_trials(seed, directory):
    """Do each damage to each kind of page of each bucket, while the file is open and before."""
    random, path = Random(seed), directory / "db"
    contents, outcomes = sound_file(path, random), Counter()
    sound, by_kind = path.read_bytes(), defaultdict(list)
    for place in places_of(path):
        by_kind[place.bucket, place.kind].append(place)
    assert len(by_kind) == 1 + 3 * len(BUCKETS)
    for ((name, _), alike), damage in product(by_kind.items(), DAMAGES.values()):
        bucket = next((one for one in BUCKETS if one.name == name), KEY)
        path.write_bytes(sound)
        with closing(Engine.open(path, fsync=False)) as live:
            damage(path, random.choice(alike), random)
            damaged = path.read_bytes()
            read_offline(path, bucket, contents)
            outcomes["running", read_live(live, bucket, contents)] += 1
        path.write_bytes(damaged)
        with suppress(CorruptionError), closing(Engine.open(path, fsync=False)) as live:
            outcomes["stopped", read_live(live, bucket, contents)] += 1
    return outcomes


@pytest.mark.slow
def test_damage_gives_the_same_data_or_an_error(tmp_path):
    for seed in seeds(2):
        outcomes = run_trials(seed, tmp_path)
        assert outcomes["running", True] > 100, outcomes
        assert outcomes["stopped", True] > 30, outcomes


def _unchecked(page_id, page, element_flag, bucket=b""):
    return pages.parse_leaf(page_id, page, element_flag)


MUTATIONS = {
    "get": [(cursor, "row_checksum", lambda *_: 0), (cursor, "read_checksum", lambda *_: (0,))],
    "places": [(places, "row_checksum", lambda *_: ANY)],
    "scan": [(engine, "damaged_places", lambda *_: [])],
    "scrub": [(scrub, "damaged_places", lambda *_: [])],
    "commit": [(transaction, "has_checksums", lambda _: False), (transaction, "_WRONG", 0)],
    "offline reader": [(tree, "leaf_rows", _unchecked)],
    "copy": [(packed_rows, "leaf_rows", _unchecked)],
    "check": [(check, "leaf_rows", _unchecked)],
}


@pytest.mark.extended
@pytest.mark.pure
@pytest.mark.parametrize("reader", MUTATIONS)
def test_damage_test_fails_for_a_reader_that_skips_the_check(tmp_path, monkeypatch, reader):
    for mutation in MUTATIONS[reader]:
        monkeypatch.setattr(*mutation)
    with pytest.raises(WrongDataError):
        run_trials(next(iter(seeds(1))), tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 4])
def test_no_bit_before_the_keys_of_a_leaf_changes_its_rows(tmp_path, count):
    """With these counts, 16 and 20 times the count differ by one bit."""
    rows = dict(forge.rows_of(count, 300 // count))
    path = forge.write(tmp_path, forge.build({b"lease": [*rows.items()]}))
    (leaf,) = [place for place in places_of(path) if place.bucket]
    with closing(Engine.open(path, fsync=False)) as live:
        for at, bit in product(range(19 + 20 * count), range(8)):
            flip_bit(path, leaf.start + at, bit)
            get_each(live, LEASE, rows)
            assert scrub_errors(live), (at, bit)
            flip_bit(path, leaf.start + at, bit)


def test_child_that_leads_to_an_older_copy_of_its_leaf_is_refused(tmp_path):
    path, rows = create(tmp_path / "db", 1024), dict(forge.rows_of(3, 950))
    with closing(Engine.open(path, fsync=False)) as live:
        commit(live, LEASE, rows)
        older = next(place for place in places_of(path) if place[:2] == (b"lease", "leaf"))
        commit(live, LEASE, {min(rows): bytes(950)})
    (branch,) = [place for place in places_of(path) if place.kind == "branch"]
    overwrite(path, branch.start + 24, (older.start // 1024).to_bytes(8, "little"))
    with pytest.raises(CorruptionError, match="the branch has a wrong checksum"):
        Engine.open(path)


@pytest.mark.parametrize(
    ("marker", "distance", "bit"),
    [(b"\x04" * 35, 3, 0), (b"k04000000", 8, 0)],
    ids=["value", "key"],
)
def test_damaged_row_spares_its_neighbors_and_can_be_deleted(tmp_path, marker, distance, bit):
    rows = {b"k%02d000000" % at: value for at, (_, value) in enumerate(forge.rows_of(9))}
    damaged = sorted(rows)[4]
    with closing(Engine.open(create(tmp_path / "db", 1024), fsync=False)) as live:
        commit(live, KEY, rows)
        flip_after(live.path, marker, distance, bit)
        commit(live, KEY, {b"z": b""})
        del rows[damaged]
        assert {key: live.get(KEY, key) for key in rows} == rows
        with pytest.raises(CorruptionError, match=r"the row .* is damaged \(in bucket key\)"):
            live.get(KEY, damaged)
        commit(live, KEY, {damaged: None})
        assert (contents_of(live), scrub_errors(live)) == ({b"key": rows | {b"z": b""}}, [])


def test_revision_is_not_appended_before_a_row_whose_key_has_grown(tmp_path):
    with closing(Engine.open(create(tmp_path / "db", 1024), fsync=False)) as live:
        commit(live, KEY, forge.rows_of(3))
        flip_after(live.path, b"k00000002", 1)
        with pytest.raises(CorruptionError, match="is damaged"):
            commit(live, KEY, forge.rows_of(4)[3:])


def test_key_that_misleads_the_search_hides_no_sound_row(tmp_path):
    rows = dict(forge.rows_of(9))
    with closing(Engine.open(create(tmp_path / "db", 1024), fsync=False)) as live:
        commit(live, KEY, rows)
        flip_after(live.path, b"k00000004", 0, 4)
        del rows[b"k00000004"]
        assert {key: live.get(KEY, key) for key in rows} == rows


def test_start_leaves_the_inner_rows_of_a_leaf_to_reads_and_the_scrub(tmp_path):
    rows, path = dict(forge.rows_of(9)), create(tmp_path / "db", 1024)
    with closing(Engine.open(path, fsync=False)) as live:
        commit(live, KEY, rows)
    flip_after(path, b"k00000004", 0, 4)
    with closing(Engine.open(path, fsync=False)) as live:
        assert (live.count(KEY), len(scrub_errors(live))) == (9, 1)
        with pytest.raises(CorruptionError):
            live.get(KEY, b"k00000004")
        with pytest.raises(CorruptionError):
            contents_of(live)
        del rows[b"k00000004"]
        assert {key: live.get(KEY, key) for key in rows} == rows


@pytest.mark.parametrize("has_checksums", [True, False])
@pytest.mark.parametrize("bucket", [KEY, LEASE], ids=["key", "lease"])
@pytest.mark.parametrize(("target", "source"), [(0, 1), (1, 0), (2, 1)])
def test_sound_leaf_in_the_place_of_another_is_refused_by_every_reader(
    tmp_path, target, source, bucket, has_checksums
):
    """A lost write leaves such a page: it has the right ID and checksums, but other keys."""
    rows = forge.rows_of(3, 930)
    path, key = create(tmp_path / "db", 1024), rows[target][0]
    with closing(Engine.open(path, fsync=False)) as live:
        commit(live, bucket, rows)
    if not has_checksums:
        path.write_bytes(forge.without_checksums(path.read_bytes()))
    starts = [place.start for place in places_of(path) if place[:2] == (bucket.name, "leaf")]
    with closing(Engine.open(path, fsync=False)) as live, BoltFile.open(path, lock=False) as file:
        overwrite(path, starts[target] + 8, path.read_bytes()[starts[source] :][8:1024])
        readers = [
            lambda: live.get(bucket, key),
            lambda: live.chunk(bucket, key, None, 10),
            lambda: file.get(bucket.name, key),
            lambda: [*file.rows(bucket.name)],
            *([lambda: live.last_key(bucket), lambda: file.last(bucket.name)] * (target == 2)),
            lambda: commit(live, bucket, {key: None}),
        ]
        assert ["ancestor" in str(one) for one in (*scrub_errors(live), *file.check())] == [
            True
        ] * 2
        for read in readers:
            with pytest.raises(CorruptionError, match=r"in (the )?ancestor"):
                read()
    with pytest.raises(CorruptionError, match=r"in (the )?ancestor"):
        Engine.open(path)


@pytest.mark.parametrize(("end", "bit"), [(0, 6), (-1, 4)], ids=["first", "last"])
def test_damaged_key_beyond_the_bounds_spares_the_rest_of_its_leaf(tmp_path, end, bit):
    rows = forge.rows_of(30, 70)
    path = forge.write(tmp_path, forge.build({b"key": rows}, 1024))
    leaf = [one for one in places_of(path) if one[:2] == (b"key", "leaf")][1]
    data = path.read_bytes()[leaf.start : leaf.end]
    own = [row for row in rows if row[0] in data]
    flip_bit(path, leaf.start + data.index(own[end][0]), bit)
    with closing(Engine.open(path, fsync=False)) as live:
        assert live.chunk(KEY, own[3][0], own[4][0], 10)[0] == [own[3]]
        assert len(scrub_errors(live)) == 1


def test_row_without_a_checksum_that_does_not_parse_never_gets_a_right_one(tmp_path):
    rows = forge.rows_of(9)
    rows[4] = (rows[4][0], b"\x2a\x7f")
    path = forge.write(tmp_path, forge.without_checksums(forge.build({b"key": rows})))
    with closing(Engine.open(path, fsync=False)) as live:
        for unchecked_leaves in (1, 0):
            assert live.unchecked_leaves == unchecked_leaves
            assert (len(scrub_errors(live)), live.get(KEY, rows[3][0])) == (1, rows[3][1])
            with pytest.raises(CorruptionError):
                live.get(KEY, rows[4][0])
            with BoltFile.open(path, lock=False) as file, pytest.raises(CorruptionError):
                SnapshotStream(file)
            commit(live, KEY, [rows[0]])


def stock_pages(row_bytes, count):
    """Return the pages of bbolt's leaves for ascending keys: 90 % of a page, or two rows."""
    per_leaf = max(2, (int(0.9 * 4096) - 16) // (16 + row_bytes))
    return count / per_leaf * -(-(16 + per_leaf * (16 + row_bytes)) // 4096)


@pytest.mark.slow
def test_checksums_make_no_file_a_tenth_larger_than_stocks(tmp_path):
    """Two rows of the worst sizes fill their pages exactly, unless they have checksums."""
    worst = [2048 * halves - 24 - less for halves in (*range(1, 13), 18) for less in (0, 6)]
    for row_bytes, per_commit in product((30, 100, 1200, *worst), (1, 25)):
        count = max(50, 40_000 // row_bytes * 2)
        rows = forge.rows_of(count, row_bytes - 9)
        path = create(tmp_path / "db", 4096)
        with closing(Engine.open(path, fsync=False)) as live:
            for at in range(0, count, per_commit):
                commit(live, KEY, rows[at : at + per_commit])
            live_pages = live.size_in_use_bytes() // 4096
        copy_pages = len(forge.build({b"key": rows}, 4096, dense=True)) // 4096
        # Less the metas, the root bucket and a branch.
        assert max(live_pages, copy_pages) - 4 <= 1.1 * stock_pages(row_bytes, count), row_bytes
