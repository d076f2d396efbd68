from __future__ import annotations

import pytest

from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog import Backup, Piece
from kvorum.ops.restore import Goal, choose_backup


def backup(
    name: str, revision: int, time_ms: int, last: int, last_ms: int, *, cluster: str = "a"
) -> Backup:
    """One with changes up to `last`, seen at `last_ms`; they begin 10 ms after the full backup."""
    piece = Piece(
        name="", first=revision + 1, last=last, begin_ms=time_ms + 10, end_ms=last_ms, sha256=""
    )
    return Backup(
        folder=name,
        file="",
        cluster_id=cluster,
        member="m1",
        revision=revision,
        compact_revision=revision - 50,
        time_ms=time_ms,
        size_bytes=1,
        sha256="",
        hash_kv=0,
        pieces=(piece,) if last > revision else (),
    )


FIRST = backup("first", 100, 1000, 210, 2050)
SECOND = backup("second", 200, 2000, 300, 3000)


@pytest.mark.parametrize(
    ("goal", "expected"),
    [
        (Goal(), "second"),
        (Goal(revision=300), "second"),
        (Goal(revision=150), "second"),  # its history begins there
        (Goal(revision=149), "first"),
        (Goal(time_ms=1999), "first"),
        (Goal(time_ms=2020), "first"),  # which was there to see the changes of that moment
        (Goal(time_ms=2060), "second"),
        (Goal(time_ms=9999), "second"),
    ],
)
def test_the_backup_that_has_the_goal_is_chosen(goal: Goal, expected: str) -> None:
    assert choose_backup([FIRST, SECOND], goal).folder == expected


@pytest.mark.parametrize(
    "goal", [Goal(revision=49), Goal(revision=301), Goal(time_ms=999)], ids=str
)
def test_what_no_backup_has_is_refused_with_what_there_is(goal: Goal) -> None:
    with pytest.raises(ConfigError, match=r"begin at revision 50 .* end at revision 300"):
        choose_backup([FIRST, SECOND], goal)


def test_a_single_backup_beside_the_service_does_not_hide_later_changes() -> None:
    once = backup("once", 250, 2500, 250, 2500)
    assert choose_backup([FIRST, SECOND, once], Goal()).folder == "second"


def test_a_restored_cluster_is_not_mistaken_for_the_one_before() -> None:
    restored = backup("restored", 120, 4000, 130, 4100)
    assert choose_backup([FIRST, SECOND, restored], Goal()).folder == "restored"
    other = backup("other", 5, 4000, 6, 4100, cluster="b")
    with pytest.raises(ConfigError, match="end at revision 6"):
        choose_backup([FIRST, SECOND, other], Goal(revision=250))
