"""Reading the WAL of a running member."""

from pathlib import Path
from random import Random

import pytest

from kvorum.proto.raftpb import Entry, HardState
from kvorum.wal import Wal, WalSnapshot, read_wal, torn_write, valid_snapshot_entries
from tests.support.seeds import seeds


def test_records_appended_as_the_reader_reaches_the_end_are_not_corruption(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    entries: list[Entry] = []
    classify, races = torn_write.damage_of_end, 0

    def append() -> None:
        data = random.randbytes(random.choice((1, 100, 3000)))
        entries.append(Entry(term=1, index=len(entries) + 1, data=data))
        wal.save(HardState(term=1, commit=len(entries)), entries[-1:], must_sync=False)

    def append_and_classify(data: torn_write.Data, offset: int) -> str | None:
        nonlocal races
        if races:
            races -= 1
            append()
        return classify(data, offset)

    monkeypatch.setattr(torn_write, "damage_of_end", append_and_classify)
    for seed in seeds(10):
        random, directory = Random(seed), tmp_path / str(seed)
        entries.clear()
        with Wal.create(directory, b"metadata") as wal:
            append()
            races = random.randint(1, 4)
            (start,) = valid_snapshot_entries(directory)
            races, written = random.randint(1, 4), len(entries)
            found = read_wal(directory, WalSnapshot(start.index, start.term)).entries
        assert written <= len(found) <= len(entries)
        assert found == entries[: len(found)]
