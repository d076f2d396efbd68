from dataclasses import replace

import pytest

from kvorum.cli.kvorum.backup_listing import catalog_text
from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog.layout import Backup, Catalog, Segment, Unusable, format_time
from kvorum.ops.backup.catalog.origin import REPLACES
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.recovery.point_in_time import RestoreTarget, choose_backups
from tests.support.cases import for_each


def backup(
    name: str,
    revision: int,
    time_ms: int,
    last: int,
    last_ms: int,
    *,
    cluster: str = "a",
    lineage: str = "one",
) -> Backup:
    """One with changes up to `last`, seen at `last_ms`; they begin 10 ms after the full backup."""
    chunk = Segment(
        name="", first=revision + 1, last=last, begin_ms=time_ms + 10, end_ms=last_ms, sha256=""
    )
    return Backup(
        directory=name,
        file="",
        cluster_id=cluster,
        lineage=lineage,
        member="m1",
        revision=revision,
        compact_revision=revision - 50,
        time_ms=time_ms,
        size_bytes=1,
        sha256="",
        hash_kv=0,
        segments=(chunk,) if last > revision else (),
    )


def successor(restored: Backup, *lineages: str) -> Backup:
    return replace(restored, origin=dict.fromkeys(lineages or ["one"], REPLACES))


def chosen(goal: RestoreTarget, *backups: Backup) -> str:
    return choose_backups(Catalog(backups), goal)[0].directory


FIRST = backup("first", 100, 1000, 210, 2050)
SECOND = backup("second", 200, 2000, 300, 3000)


@for_each(
    ("goal", "expected"),
    [
        (RestoreTarget(), "second"),
        (RestoreTarget(revision=300), "second"),
        (RestoreTarget(revision=200), "second"),
        (RestoreTarget(revision=150), "first"),  # the second has it too, but with later users
        (RestoreTarget(revision=150, backup="second"), "second"),
        (RestoreTarget(backup="first"), "first"),
        (RestoreTarget(time_ms=1999), "first"),
        (RestoreTarget(time_ms=2020), "first"),  # which was there to see the changes of that moment
        (RestoreTarget(time_ms=2060), "second"),
        (RestoreTarget(time_ms=2000), "second"),
        (RestoreTarget(time_ms=3000), "second"),
    ],
)
def test_restore_selects_backup_containing_target(goal: RestoreTarget, expected: str) -> None:
    assert chosen(goal, FIRST, SECOND) == expected


@pytest.mark.parametrize(
    ("goal", "nearest"),
    [
        (RestoreTarget(revision=49), "--to-revision=50"),
        (RestoreTarget(revision=301), "--to-revision=300 or --to-revision=450"),
        (RestoreTarget(revision=501), "--to-revision=500"),
        (RestoreTarget(time_ms=999), f"--to-time={format_time(1000)}"),
        (
            RestoreTarget(time_ms=3001),
            f"--to-time={format_time(3000)} or --to-time={format_time(5000)}",
        ),
        (RestoreTarget(time_ms=9999), f"--to-time={format_time(5000)}"),
    ],
)
def test_unreachable_target_is_rejected_with_nearest_points(
    goal: RestoreTarget, nearest: str
) -> None:
    with pytest.raises(ConfigError, match=f"Nearest: {nearest}$"):
        chosen(goal, FIRST, SECOND, backup("third", 500, 5000, 500, 5000))


def test_time_between_two_backups_of_one_revision_is_restored() -> None:
    assert (
        chosen(RestoreTarget(time_ms=4000), SECOND, backup("idle", 300, 5000, 300, 5000))
        == "second"
    )


def test_single_backup_beside_the_service_does_not_hide_later_changes() -> None:
    assert chosen(RestoreTarget(), FIRST, SECOND, backup("once", 250, 2500, 250, 2500)) == "second"


def test_single_backup_in_a_lineage_of_its_own_does_not_hide_the_service() -> None:
    once = backup("once", 250, 2500, 250, 2500, lineage="two")
    assert chosen(RestoreTarget(), FIRST, SECOND, once) == "second"


def test_restored_cluster_is_not_mistaken_for_the_one_before() -> None:
    restored = successor(backup("restored", 120, 4000, 130, 4100, lineage="two"))
    assert chosen(RestoreTarget(), FIRST, SECOND, restored) == "restored"
    assert chosen(RestoreTarget(time_ms=2500), FIRST, SECOND, restored) == "second"
    other = successor(backup("other", 5, 4000, 6, 4100, cluster="b", lineage="two"))
    for goal in (RestoreTarget(revision=250), RestoreTarget(time_ms=2500)):
        with pytest.raises(ConfigError, match=r"--lineage=one \(cluster a\) has revisions 50-300"):
            chosen(goal, FIRST, SECOND, other)
        assert chosen(replace(goal, lineage="one"), FIRST, SECOND, other) == "second"


def test_nearest_points_include_those_of_earlier_lineages() -> None:
    later = backup("later", 450, 4000, 460, 4100, lineage="two")
    with pytest.raises(ConfigError, match=f"Nearest: --to-time={format_time(3000)} or "):
        chosen(RestoreTarget(time_ms=3001), FIRST, SECOND, later)
    assert chosen(RestoreTarget(time_ms=3000), FIRST, SECOND, later) == "second"
    with pytest.raises(ConfigError, match="=400 or --lineage=one --to-revision=250\n"):
        chosen(RestoreTarget(revision=250), FIRST, SECOND, later)


def test_older_state_is_not_reported_as_newest() -> None:
    behind_gap = replace(SECOND.segments[0], first=310, last=320)
    with pytest.raises(OperationError, match=r"gap after revision 300.*--to-revision=300"):
        chosen(RestoreTarget(), replace(SECOND, stranded=(behind_gap,)))
    catalog = Catalog([SECOND], [Unusable("000009-20261217T134500Z-3fa9", "it is corrupt")])
    for goal in (RestoreTarget(), RestoreTarget(lineage="one")):
        with pytest.raises(OperationError, match=r"000009.*is corrupt"):
            choose_backups(catalog, goal)
    assert choose_backups(catalog, RestoreTarget(revision=300)) == [SECOND]


@for_each(
    "goal",
    [
        RestoreTarget(),
        RestoreTarget(lineage="one"),
        RestoreTarget(revision=250),
        RestoreTarget(time_ms=2500),
    ],
)
def test_unreadable_old_backup_fails_every_restore_that_names_none(goal: RestoreTarget) -> None:
    catalog = Catalog([SECOND], [Unusable("first", "503", is_unreadable=True)])
    with pytest.raises(OperationError, match=r"503.*--backup"):
        choose_backups(catalog, goal)
    assert choose_backups(catalog, replace(goal, backup="second")) == [SECOND]
    assert "newest" not in catalog_text(catalog)


@pytest.mark.parametrize("goal", [RestoreTarget(), RestoreTarget(revision=150)])
def test_clusters_that_ran_at_once_need_a_lineage(goal: RestoreTarget) -> None:
    backups = FIRST, backup("other", 160, 1500, 170, 1600, cluster="b", lineage="two"), SECOND
    with pytest.raises(ConfigError, match=r"share this store.*--lineage=two \(cluster b"):
        chosen(goal, *backups)
    assert chosen(replace(goal, lineage="two"), *backups) == "other"


DRILL = successor(backup("drill", 900, 2500, 910, 2600, cluster="b", lineage="two"))
"""It has a peer URL of the live cluster."""


@for_each("goal", [RestoreTarget(), RestoreTarget(revision=905), RestoreTarget(time_ms=2550)])
def test_segment_after_a_drill_began_needs_a_lineage(goal: RestoreTarget) -> None:
    choices = f"=two .* to {format_time(2600)}, or --lineage=one .* to {format_time(3000)}$"
    with pytest.raises(ConfigError, match=choices):
        chosen(goal, FIRST, SECOND, DRILL)
    behind_gap = replace(SECOND, segments=(), stranded=SECOND.segments)
    for live in (behind_gap, replace(SECOND, without_quorum=True)):
        with pytest.raises(ConfigError, match="share this store"):
            chosen(goal, live, DRILL)
    assert chosen(replace(goal, lineage="two"), FIRST, SECOND, DRILL) == "drill"
    assert chosen(goal, FIRST, DRILL) == "drill"  # as a successor


def test_time_in_an_earlier_lineage_beside_another_cluster_needs_a_lineage() -> None:
    later = backup("later", 450, 4000, 460, 4100, lineage="three")
    backups = SECOND, DRILL, successor(later, "one", "two")
    assert chosen(RestoreTarget(), *backups) == "later"
    with pytest.raises(ConfigError, match=r"share this store.*=two .*=one "):
        chosen(RestoreTarget(time_ms=2550), *backups)


def test_list_calls_a_lineage_the_newest_only_if_a_restore_would_take_it() -> None:
    assert "lineage two (newest)" in catalog_text(Catalog([FIRST, DRILL]))
    shared = catalog_text(Catalog([FIRST, SECOND, DRILL]))
    assert "newest" not in shared
    assert "needs --lineage" in shared
