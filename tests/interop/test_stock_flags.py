"""Every command and flag of stock's etcdctl and etcdutl is one of ours, with the same default.

3.6 is asked for its help texts, command by command. Of 3.7 there is no binary to ask: what it has
besides is listed here. What ours have besides is listed too, with the reason.
"""

import re
from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

import pytest

from kvorum.cli.etcdctl.root import ROOT as ETCDCTL
from kvorum.cli.etcdutl.root import ROOT as ETCDUTL
from kvorum.cli.shared.cobra import Group, ResolvedCommand, find, flags_of
from kvorum.cli.shared.helptext import help_of
from tests.support.programs import run_program
from tests.support.stock import BinDir, require_stock_36

ROOTS = {"etcdctl": ETCDCTL, "etcdutl": ETCDUTL}

NEW_IN_37 = {
    "etcdctl": {"auth-jwt-token"},
    "etcdctl get": {"stream"},
    "etcdctl options": set[str](),
    "etcdutl": {"timeout"},
}
"""Source: etcd v3.7.0, etcdctl and etcdutl."""

OURS_ALONE = {
    "etcdctl defrag": {"data-dir": "3.5 has it"},
    "etcdctl snapshot restore": {None: "3.5 has it"},
    "etcdctl snapshot status": {None: "3.5 has it"},
    "etcdutl inspect": {None: "stock has programs of their own for it"},
    "etcdutl migrate": {
        "format": "old data of ours, and the cluster version",
        "wal-dir": "members with --wal-dir",
    },
    "etcdutl snapshot save": {None: "3.5 has it; it tells where to find the command"},
    "etcdutl verify": {None: "stock has nothing like it"},
}
"""Command → flag → reason; None: the whole command."""


class StockFlag(NamedTuple):
    name: str
    shorthand: str
    default: str | None
    """As it is printed; None: it is not."""


_FLAG = re.compile(r"^ +(?:-(\w), |)--([a-z][a-z-]*)(?:\[=(\w+)\]|=([^\t\n]*)|)", re.MULTILINE)


@cache
def stock_help(binary: str, *words: str) -> str:
    done = run_program(binary, *words, "--help", check=True)
    return done.stdout


def stock_flags(text: str) -> set[StockFlag]:
    """The flags in a help text that are the command's own."""
    own = re.split(r"\n(?:GLOBAL OPTIONS|Global Flags):", text)[0]
    return {
        StockFlag(name, shorthand, truth or default or None)
        for shorthand, name, truth, default in _FLAG.findall(own)
        if name != "help"
    }


def stock_commands(binary: str, *above: str) -> Iterator[tuple[str, ...]]:
    """Each command, and what it is in: `("endpoint",)`, `("endpoint", "status")`, …"""
    listed = re.split(r"\n(?:COMMANDS|Available Commands):\n", stock_help(binary, *above))
    if len(listed) == 1:
        return
    rows = listed[1].split("\n\n")[0].splitlines()
    for name in dict.fromkeys(row.split()[0] for row in rows if row.strip()):
        yield (*above, name)
        yield from stock_commands(binary, *above, name)


@pytest.fixture(scope="module")
def stock() -> BinDir:
    return require_stock_36()


def ours(program: str, words: tuple[str, ...]) -> ResolvedCommand:
    found = find(ROOTS[program], words)
    assert found.path == words, f"there is no {program} {' '.join(words)}"
    return found


def own_flags(program: str, words: tuple[str, ...]) -> dict[str, tuple[str, str]]:
    """Shorthand and default of each flag that a command of ours declares."""
    flags = flags_of(ours(program, words).command)
    return {flag.name: (flag.shorthand, flag.kind.show(flag.default)) for flag in flags}


@pytest.mark.parametrize("program", ROOTS)
def test_cli_has_every_stock_flag(program: str, stock: BinDir) -> None:
    binary = str(stock / program)
    missing, different, seen = [], [], 0
    for words in ((), *stock_commands(binary)):
        path = " ".join((program, *words))
        mine = own_flags(program, words)
        if words and isinstance(ours(program, words).command, Group):
            continue  # see the next test
        for flag in stock_flags(stock_help(binary, *words)):
            seen += 1
            if flag.name not in mine:
                missing.append(f"{path} --{flag.name}")
                continue
            shorthand, default = mine[flag.name]
            told = flag.default and flag.default.strip('"')
            if shorthand != flag.shorthand or (told and told != default):
                different.append((path, flag, mine[flag.name]))
    assert seen > 10
    assert not missing
    assert not different


def test_cli_group_has_stocks_flag(stock: BinDir) -> None:
    assert {flag.name for flag in stock_flags(stock_help(str(stock.etcdctl), "endpoint"))} == {
        "cluster"
    }
    assert own_flags("etcdctl", ("endpoint",)).keys() == {"cluster"}


@pytest.mark.parametrize("path", NEW_IN_37)
def test_cli_has_flags_new_in_37(path: str) -> None:
    program, *words = path.split()
    assert own_flags(program, tuple(words)).keys() >= NEW_IN_37[path]


@pytest.mark.parametrize("program", ROOTS)
def test_cli_extra_flags_are_listed_with_reason(program: str, stock: BinDir) -> None:
    binary = str(stock / program)
    theirs = {
        " ".join((program, *words)): {flag.name for flag in stock_flags(stock_help(binary, *words))}
        for words in ((), *stock_commands(binary))
    }
    for path, names in NEW_IN_37.items():
        theirs.setdefault(path, set()).update(names)
    unexplained, explained = [], set()
    for words in our_commands(program):
        path = " ".join((program, *words))
        reasons = OURS_ALONE.get(path, {})
        if path not in theirs:
            explained.add((path, None)) if None in reasons else unexplained.append(path)
            continue
        above = theirs[" ".join((program, *words[:-1]))] if words else set()
        for name in own_flags(program, words).keys() - theirs[path] - above:
            if name in reasons:
                explained.add((path, name))
            else:
                unexplained.append(f"{path} --{name}")
    assert not unexplained
    listed = {
        (path, name)
        for path, reasons in OURS_ALONE.items()
        for name in reasons
        if path.startswith(program)
    }
    assert listed == explained, "a reason for what is not there"


def our_commands(program: str, above: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Like `stock_commands`; not what is in a group that stock does not have."""
    yield above
    command = ours(program, above).command
    if isinstance(command, Group) and " ".join((program, *above)) not in OURS_ALONE:
        for name in command.names:
            yield from our_commands(program, (*above, name))


@pytest.mark.parametrize("program", ROOTS)
def test_cli_help_lists_every_flag(program: str) -> None:
    for words in our_commands(program):
        found = ours(program, words)
        text = help_of(ROOTS[program], found)
        for flag in flags_of(found.command):
            assert f"--{flag.name}" in text, words
