"""Backups and data files, with no server at work.

Promises T3, B3 and B7: docs/facts/promises.md, "Programs" and "Backups".
"""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.calls import Calls
from tests.support.commands import output_of
from tests.support.programs import run_program
from tests.support.servers import start_server
from tests.support.stock import require_stock

OURS = (sys.executable, "-m", "kvorum.cli.etcdutl")
KEYS_COUNT = 40
TOOLS = ("kvorum", "stock3.5")
"""The kinds that have an etcdutl."""


def etcdutl(*words: str, cwd: Path, tool: str = "kvorum") -> subprocess.CompletedProcess[str]:
    """One run of an etcdutl; nothing is said about its exit code."""
    command = OURS if tool == "kvorum" else [require_stock("3.5").etcdutl]
    return run_program(*command, *words, cwd=cwd, input="")


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with `snapshot.db`, taken of a member of ours."""
    folder = tmp_path_factory.mktemp("backup")
    with start_server() as server:
        at = f"--endpoints={server.target}"
        with Calls(server.target) as calls:
            for number in range(KEYS_COUNT):
                calls.put(b"key%d" % number, b"value %d" % number)
        output_of(at, "del", "key0")
        output_of(at, "snapshot", "save", str(folder / "snapshot.db"))
    return folder


def table_of(text: str) -> tuple[list[str], list[str]]:
    """Headings and cells of a table with one row."""
    lines = text.splitlines()
    assert lines[0] == lines[2] == lines[4], text
    headings, cells = ([cell.strip() for cell in lines[n].strip("|").split("|")] for n in (1, 3))
    return headings, cells


@pytest.mark.parametrize("tool", TOOLS)
def test_B3_etcdutl_prints_the_status_as_a_table(backup: Path, tool: str) -> None:
    """etcdutl --write-out=table snapshot status snapshot.db"""
    done = etcdutl("--write-out=table", "snapshot", "status", "snapshot.db", cwd=backup, tool=tool)
    assert (done.returncode, done.stderr) == (0, "")
    headings, cells = table_of(done.stdout)
    assert headings[:4] == ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE"]
    assert cells[1] == str(KEYS_COUNT + 2)
    ours = etcdutl("--write-out=table", "snapshot", "status", "snapshot.db", cwd=backup)
    headings, own_cells = table_of(ours.stdout)
    # The file is of 3.6, so ours prints what 3.6's does: living keys, and the version.
    assert (headings[4:], own_cells[2], own_cells[4:]) == (
        ["VERSION"],
        str(KEYS_COUNT - 1),
        ["3.6.0"],
    )
    assert [own_cells[n] for n in (0, 1, 3)] == [cells[n] for n in (0, 1, 3)]


def check_restored(data_dir: Path) -> None:
    """A member of ours starts on what was restored, and has every key with its revisions."""
    with start_server(data_dir=data_dir) as server:
        at = f"--endpoints={server.target}"
        found = output_of(at, "get", "--prefix", "key", "--keys-only").split()
        assert set(found) == {f"key{number}" for number in range(1, KEYS_COUNT)}
        assert output_of(at, "get", "key7") == "key7\nvalue 7\n"
        shown = output_of(at, "get", "key7", "-w", "fields")
        assert f'"Revision" : {KEYS_COUNT + 2}\n' in shown
        assert '"ModRevision" : 9\n' in shown
        assert output_of(at, "put", "after", "1") == "OK\n"


def test_B7_etcdutl_restores_with_the_flag_before_the_subcommand(
    backup: Path, tmp_path: Path
) -> None:
    """etcdutl --data-dir DIR snapshot restore snapshot.db"""
    data_dir = tmp_path / "DIR"
    done = etcdutl("--data-dir", str(data_dir), "snapshot", "restore", "snapshot.db", cwd=backup)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr
    assert "\trestored snapshot\t" in done.stderr
    check_restored(data_dir)


def test_T3_etcdutl_restores_checks_defragments_and_migrates_with_no_server(
    backup: Path, tmp_path: Path
) -> None:
    steps = [
        ["snapshot", "restore", str(backup / "snapshot.db"), "--data-dir=data"],
        ["verify", "--data-dir=data"],
        ["defrag", "--data-dir=data"],
        ["migrate", "--data-dir=data", "--target-version=3.6"],
        ["migrate", "--data-dir=data", "--target-version=3.5"],
        ["migrate", "--data-dir=data", "--format=etcd"],
        ["defrag", "--data-dir=data"],
        ["verify", "--data-dir=data"],
        ["migrate", "--data-dir=data", "--format=etcd", "--target-version=3.5"],
        ["verify", "--data-dir=data"],
    ]
    before = etcdutl("hashkv", str(backup / "snapshot.db"), cwd=tmp_path).stdout
    assert before.endswith(f", {KEYS_COUNT + 2}, -1\n")
    for words in steps:
        done = etcdutl(*words, cwd=tmp_path)
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        assert etcdutl("hashkv", "data/member/snap/db", cwd=tmp_path).stdout == before, words
    check_restored(tmp_path / "data")
