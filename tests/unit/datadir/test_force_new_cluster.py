"""The entries that `--force-new-cluster` appends to a real WAL."""

from pathlib import Path

import pytest

from kvorum.cluster.member import Member
from kvorum.cluster.members import add_change, remove_change
from kvorum.datadir.force_new_cluster import force_new_cluster
from kvorum.errors import ConfigError
from kvorum.logs.outputs import stdlib_logger
from kvorum.proto.raftpb import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    HardState,
)
from kvorum.wal import Wal, WalContents, WalSnapshot

OWN, OTHER, THIRD = 1, 2, 3


def change(index: int, one: ConfChange) -> Entry:
    return Entry(type=EntryType.CONF_CHANGE, term=1, index=index, data=one.encode())


def add(index: int, member_id: int, *, is_learner: bool = False) -> Entry:
    urls = (f"http://10.0.0.{member_id}:2380",)
    return change(index, add_change(0, Member(id=member_id, peer_urls=urls, is_learner=is_learner)))


def forced(
    directory: Path,
    entries: list[Entry],
    commit: int,
    known: ConfState | None = None,
    applied: int = 0,
) -> tuple[HardState, list[tuple[int, int, int]], WalContents]:
    """State, changes that were added (index, type, member), and the log as it is read back."""
    state, entries_count = HardState(term=5, vote=1, commit=commit), len(entries)
    with Wal.create(directory / "wal", b"") as wal:
        wal.save(state, entries, must_sync=True)
        contents = WalContents(WalSnapshot(0, 0))
        contents.entries = list(entries)
        after = force_new_cluster(
            wal,
            contents,
            state,
            member_id=OWN,
            known=known,
            applied=applied,
            log=stdlib_logger(),
        )
    again, read = Wal.open(directory / "wal", WalSnapshot(0, 0))
    again.close()
    added = []
    for entry in contents.entries:
        if entry.index > entries_count:
            one = ConfChange.decode(entry.data)
            added.append((entry.index, one.type, one.node_id))
    assert [(e.index, e.term, e.data) for e in read.entries] == [
        (e.index, e.term, e.data) for e in contents.entries
    ]
    return after, added, read


def test_force_removes_other_members_after_last_committed_entry(tmp_path: Path) -> None:
    entries = [add(1, OWN), add(2, OTHER), add(3, THIRD), Entry(term=2, index=4, data=b"x")]
    state, added, read = forced(tmp_path, entries, commit=4)
    removal = ConfChangeType.REMOVE_NODE
    assert added == [(5, removal, OTHER), (6, removal, THIRD)]
    assert (state.term, state.commit) == (5, 6)
    assert read.hard_state.commit == 6


def test_force_keeps_uncommitted_entries(tmp_path: Path) -> None:
    """A client may have been told that it is written."""
    entries = [add(1, OWN), add(2, OTHER), Entry(term=2, index=3, data=b"kept")]
    state, added, read = forced(tmp_path, entries, commit=2)
    assert added == [(4, ConfChangeType.REMOVE_NODE, OTHER)]
    assert state.commit == 4
    assert [entry.data for entry in read.entries][2] == b"kept"


def test_force_skips_already_removed_member(tmp_path: Path) -> None:
    entries = [add(1, OWN), add(2, OTHER), change(3, remove_change(0, OTHER))]
    _, added, _ = forced(tmp_path, entries, commit=3)
    assert added == []


def test_force_does_not_replay_applied_entries(tmp_path: Path) -> None:
    entries = [add(1, OWN), add(2, OTHER), add(3, THIRD)]
    known = ConfState(voters=[OWN, THIRD])
    _, added, _ = forced(tmp_path, entries, commit=3, known=known, applied=3)
    assert added == [(4, ConfChangeType.REMOVE_NODE, THIRD)]


def test_force_promotes_own_learner_and_removes_other_learners(tmp_path: Path) -> None:
    entries = [add(1, OWN, is_learner=True), add(2, OTHER), add(3, THIRD, is_learner=True)]
    _, added, _ = forced(tmp_path, entries, commit=3)
    assert added == [
        (4, ConfChangeType.ADD_NODE, OWN),
        (5, ConfChangeType.REMOVE_NODE, OTHER),
        (6, ConfChangeType.REMOVE_NODE, THIRD),
    ]


def test_force_cancels_only_an_uncommitted_removal_of_its_member(tmp_path: Path) -> None:
    removal, later = change(3, remove_change(0, OWN)), Entry(term=1, index=4, data=b"kept")
    entries = [add(1, OWN), add(2, OTHER), removal, later]
    _, added, read = forced(tmp_path, entries, commit=2)
    assert added == [(5, ConfChangeType.REMOVE_NODE, OTHER)]
    assert [entry.data for entry in read.entries[2:4]] == [None, b"kept"]
    (tmp_path / "committed").mkdir()
    with pytest.raises(ConfigError, match="not in the membership"):
        forced(tmp_path / "committed", entries, commit=3)


def test_force_rejects_member_missing_from_its_wal(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="not in the membership recorded in its own WAL"):
        forced(tmp_path, [add(1, OTHER)], commit=1)


def test_force_with_a_learner_only_in_the_stored_configuration_removes_it(tmp_path: Path) -> None:
    entries = [Entry(term=2, index=1, data=b"x")]
    known = ConfState(voters=[OWN], learners=[THIRD])
    _, added, _ = forced(tmp_path, entries, commit=1, known=known, applied=1)
    assert added == [(2, ConfChangeType.REMOVE_NODE, THIRD)]


def test_force_with_the_database_ahead_of_the_commit_index_appends_after_it(tmp_path: Path) -> None:
    """Removals at an index that is applied already would be skipped."""
    entries = [add(1, OWN), add(2, OTHER), Entry(term=2, index=3, data=b"x")]
    known = ConfState(voters=[OWN, OTHER])
    state, added, _ = forced(tmp_path, entries, commit=2, known=known, applied=3)
    assert (added, state.commit) == ([(4, ConfChangeType.REMOVE_NODE, OTHER)], 4)
