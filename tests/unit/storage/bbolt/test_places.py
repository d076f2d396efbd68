"""A place gives its row's value or nothing, whatever has been committed since."""

from contextlib import closing
from random import Random
from unittest.mock import ANY

import pytest

from kvorum.mvcc.revision import row_key
from kvorum.storage.batch import Batch
from kvorum.storage.bbolt import places
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.buckets import KEY
from tests.support.seeds import seeds
from tests.support.storage.bbolt import forge
from tests.support.storage.bbolt.model import create

ROWS = {row_key(number): b"%03d" % number * 100 for number in range(1, 50)}


def commit(live, rows):
    batch = Batch()
    batch.rows[KEY.index].update(rows)
    live.write(batch)
    live.refresh()


@pytest.fixture
def live(tmp_path):
    with closing(Engine.open(create(tmp_path / "db", 1024), fsync=False)) as engine:
        commit(engine, ROWS)
        yield engine


def test_places_outlast_appended_revisions(live):
    noted, sizes = live.locator.locate([*ROWS], 1 << 20)
    assert len(ROWS) - 4 < len(sizes) < len(ROWS)  # all but the last leaf
    for number in range(50, 80):
        commit(live, {row_key(number): b"later"})
    assert live.locator.copy([*ROWS], noted) == [*ROWS.values()][: len(sizes)]


def test_locating_ends_at_the_room_and_before_a_missing_row(live):
    assert live.locator.locate([*ROWS], 301)[1] == [300, 300]
    assert live.locator.locate([row_key(1), row_key(1, 1), row_key(2)], 1 << 20)[1] == [300]


def test_rows_without_checksums_have_no_places(tmp_path):
    rows = forge.rows_of(300)
    path = forge.write(tmp_path, forge.without_checksums(forge.build({b"key": rows})))
    with closing(Engine.open(path, fsync=False)) as live:
        assert live.locator.locate([rows[0][0]], 1 << 20)[1] == []


@pytest.mark.pure
def test_stale_place_needs_no_checksum_to_be_refused(live, monkeypatch):
    """A checksum would let one reused page in four billion pass."""
    monkeypatch.setattr(places, "row_checksum", lambda *_: ANY)
    rng, rows, newest = Random(next(iter(seeds(1)))), dict(ROWS), len(ROWS)
    noted, copies_count = [], 0
    for _ in range(200):
        noted += [
            (row, rows[row], live.locator.locate([row], 1)[0])
            for row in [*rows][-8:] + rng.sample([*rows], min(2, len(rows)))
        ]
        if rng.random() < 0.3 and rows:
            doomed = rng.choice(([*rows][-rng.randrange(1, 6) :], [rng.choice([*rows])]))
            commit(live, dict.fromkeys(doomed))
            rows = {row: value for row, value in rows.items() if row not in doomed}
        else:
            added = {row_key(newest + at): rng.randbytes(rng.randrange(900)) for at in (1, 2)}
            commit(live, added)
            rows, newest = rows | added, newest + 2
        for row, value, place in noted[-100:]:
            copied = live.locator.copy([row], place)
            assert copied in ([], [value])
            copies_count += len(copied)
    assert copies_count > 100
