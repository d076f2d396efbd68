"""Which command a line names."""

import pytest

from kvorum.cli.etcdctl.root import ROOT
from kvorum.cli.etcdutl.root import ROOT as ETCDUTL
from kvorum.cli.shared.cobra import Group, distance, find, flags_of
from tests.support.cases import for_each


@for_each(
    ("line", "path", "rest"),
    [
        ("get k", ("get",), "k"),
        ("--endpoints x get k", ("get",), "--endpoints x k"),
        ("--endpoints=x get k", ("get",), "--endpoints=x k"),
        ("-w json get k", ("get",), "-w json k"),
        ("-wjson get k", ("get",), "-wjson k"),
        ("--hex get k", ("get",), "--hex k"),
        ("lease grant 5", ("lease", "grant"), "5"),
        ("lease --hex grant 5", ("lease", "grant"), "--hex 5"),
        ("-w json lease -w fields grant 5", ("lease", "grant"), "-w json -w fields 5"),
        ("le gr 5", ("lease", "grant"), "5"),
        ("comp 5", ("compaction",), "5"),
        ("lease", ("lease",), ""),
        ("lease nosuch x", ("lease",), "nosuch x"),
        ("--write-out get get k", ("get",), "--write-out get k"),
        ("", (), ""),
        ("-w json", (), "-w json"),
        ("-- get k", (), "-- get k"),
    ],
)
def test_command_is_found_among_flags(line: str, path: tuple[str, ...], rest: str) -> None:
    found = find(ROOT, line.split())
    assert (found.path, found.line, found.unknown) == (path, rest.split(), None)


@for_each(
    ("line", "word"),
    [
        ("nosuch", "nosuch"),
        ("nosuch get", "nosuch"),
        # A flag that is not global is taken to have a value, as cobra does.
        ("--prefix get nosuch", "nosuch"),
        ("member2 list", "member2"),
    ],
)
def test_unknown_command_is_reported(line: str, word: str) -> None:
    assert find(ROOT, line.split()).unknown == word


def test_ambiguous_prefix_matches_no_command() -> None:
    group = Group("g", "Group", {"alpha": "", "alps": ""})
    assert group.named("alp") is None
    assert group.named("alpha") == "alpha"
    assert group.named("alph") == "alpha"


def test_suggestions_include_near_and_prefix_matches() -> None:
    assert ROOT.suggestions("gett") == ["get"]
    assert ROOT.suggestions("pput") == ["put"]
    assert "watch" in ROOT.suggestions("wtch")
    assert ROOT.suggestions("entirely-else") == []


@pytest.mark.parametrize(("root", "count"), [(ROOT, 24), (ETCDUTL, 15)], ids=["ctl", "utl"])
def test_every_command_can_be_loaded_and_no_flag_hides_a_global_one(
    root: Group, count: int
) -> None:
    global_names = {flag.name for flag in flags_of(root)}
    seen = 0
    groups = [root]
    while groups:
        group = groups.pop()
        for name in group._modules:
            command = group.child(name)
            seen += 1
            if isinstance(command, Group):
                groups.append(command)
            else:
                assert not global_names & {flag.name for flag in flags_of(command)}, name
    assert seen >= count


@for_each(
    ("one", "other", "expected"),
    [("", "", 0), ("a", "", 1), ("kitten", "sitting", 3), ("get", "gte", 2), ("get", "get", 0)],
)
def test_levenshtein_distance_counts_edits(one: str, other: str, expected: int) -> None:
    assert distance(one, other) == distance(other, one) == expected
