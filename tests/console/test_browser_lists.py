"""What lists, health and backups claim, and that what they show can be typed back."""

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from kvorum.client import op_put
from tests.console.shell import run_commands
from tests.console.tab import Tab, expect, shared_tab, tab
from tests.console.twins import FLAGS, Twin, start_twin
from tests.support.cluster import start_cluster
from tests.support.console.running import Console, start_console
from tests.support.console.tunnel import Tunnel
from tests.support.ops_cli import kvorum
from tests.support.programs import run_program
from tests.support.servers import free_port
from tests.support.stock import require_stock_36

pytestmark = pytest.mark.extended

__all__ = ["shared_tab", "tab"]  # fixtures


@pytest.fixture(scope="module")
def member() -> Iterator[Twin]:
    with start_twin() as started:
        yield started


@pytest.fixture(scope="module")
def console(member: Twin) -> Iterator[Console]:
    with start_console(f"--endpoints={member.server.target}") as started:
        yield started


def put_many(member: Twin, prefix: str, count: int) -> None:
    for at in range(0, count, 100):
        puts = [op_put(f"{prefix}{n:03}".encode(), b"v") for n in range(at, min(count, at + 100))]
        member.etcd.call(lambda client: client.kv.txn().then(*puts).commit())  # noqa: B023


def test_live_says_where_it_lacks_changes(tab: Tab, member: Twin, console: Console) -> None:
    long_name = "k" * 9000
    put_many(member, f"/live/{long_name}", 50)
    tab.open(console, "keys", prefix="/live/", tab="live")
    tab.sees(".pane", "Waiting for changes")
    tab.sees(".hole", f"The list begins after revision {member.revision}")
    member.etcd.put("/live/before", "")
    tab.sees(".events a", "/live/before")
    member.etcd.delete_prefix("/live/k")
    tab.sees(".hole:nth-last-child(3)", "5 changes are not listed here")
    tab.click("Pause")
    put_many(member, "/live/more", 210)
    tab.sees(".pane", "261 changes; paused, so the newest 210 are not listed")
    tab.click("Resume")
    expect(tab.page.locator(".events tbody tr")).to_have_count(200)
    tab.sees(".note", "61 older changes are not listed")


def test_live_shows_that_it_reconnects(tab: Tab, member: Twin) -> None:
    with (
        closing(Tunnel(member.server.client_port)) as tunnel,
        start_console(f"--endpoints={tunnel.target}") as console,
    ):
        tab.open(console, "keys", prefix="/cut/", tab="live")
        tab.sees(".pane", "Waiting for changes")
        tunnel.is_down = True
        tunnel.reset_all()
        member.etcd.put("/cut/a", "meanwhile")
        tab.sees(".pane", "Reconnecting")
        tunnel.is_down = False
        tab.sees(".events tr", re.compile("^earlier.*meanwhile"))


def test_shown_figures_are_exact_and_current(tab: Tab, member: Twin, console: Console) -> None:
    member.etcd.call(lambda client: client.leases.grant(1800, lease_id=0xABC))
    member.etcd.call(lambda client: client.kv.put(b"/sized", b"v" * 12_345, lease=0xABC))
    tab.open(console, "keys", key="/sized")
    tab.sees(".facts", re.compile(r"12 kB \(12,345 bytes\).*Lease0000000000000abc"))
    put_many(member, "/paged/", 120)
    tab.open(console, "keys", prefix="/paged/")
    tab.lists(".total", ["120 keys"])
    member.etcd.delete_prefix("/paged/1")
    tab.click("Next", "link")
    tab.lists(".total", ["100 keys"])


def test_history_compares_versions_of_two_pages(tab: Tab, member: Twin, console: Console) -> None:
    first = member.revision + 1
    for number in range(60):
        member.etcd.put("/versions", f"number {number}")
    tab.open(console, "keys", key="/versions", tab="history")
    tab.page.get_by_label(f"after: revision {first + 58}").check()
    tab.click("10 older", "link")
    tab.page.get_by_label(f"before: revision {first}", exact=True).check()
    tab.lists(".removed, .added", ["number 0", "number 58"])


def test_quoted_text_is_found_as_typed_and_as_its_bytes(member: Twin, console: Console) -> None:
    typed = r'"a\x00b"'
    for name in (typed, "a\0b", "ab"):
        member.etcd.put(f"/quoted/{name}", "")
    assert len(console.call("table", prefix="/quoted/", filter=typed)["rows"]) == 2
    lines = console.post("search", prefix="/quoted/", text=typed).lines
    assert sum(len(line["matches"]) for line in lines) == 2


def test_dead_endpoint_shows_the_other_members_but_no_keys(tab: Tab) -> None:
    with start_cluster(["stock3.6"] * 3) as cluster:
        cluster.move_leader(1)
        with start_console(f"--endpoints={cluster.targets[0]}", "--command-timeout=2s") as console:
            tab.open(console, "cluster")
            tab.sees(".summary", "3 of 3 healthy")
            cluster.kill(0)
            tab.sees("#health", "2 of 3 healthy")
            tab.sees(".alert", f"the console's endpoint {cluster.targets[0]} does not respond")
            tab.open(console, "keys")
            tab.sees("#outdated", "keys are not read or written there")
            tab.sees(".tree .alert", "No endpoint responds")


def back_up(member: Twin, store: Path) -> None:
    done = kvorum("backup", "--once", f"--endpoints={member.server.target}", f"--store={store}")
    assert done.returncode == 0, done.stderr


def command_for(tab: Tab, point: str) -> str:
    tab.type("Revision or time", point)
    tab.lists(".command", [])
    tab.click("Show command")
    return str(tab.page.locator(".command pre").inner_text())


def test_backups_takes_what_it_shows_beyond_a_double(
    tab: Tab, member: Twin, tmp_path: Path
) -> None:
    stock, snapshot, data = require_stock_36(), str(tmp_path / "snapshot"), tmp_path / "data"
    bump = f"--bump-revision={2**53 + 2}", "--mark-compacted", f"--data-dir={data}"
    for name, *words in (
        ("etcdctl", "snapshot", "save", snapshot, f"--endpoints={member.server.target}"),
        ("etcdutl", "snapshot", "restore", snapshot, *bump),
    ):
        assert run_program(str(stock / name), *words).returncode == 0
    (store := tmp_path / "a store").mkdir()
    with start_twin(data_dir=data) as bumped:
        for _ in range(3):
            bumped.etcd.put("/bumped", "")
        back_up(bumped, store)
        newest = bumped.revision
        with start_console(f"--endpoints={bumped.server.target}", f"--store={store}") as console:
            tab.open(console, "backups")
            tab.sees(".verdict.ok", "the latest revision is backed up.Restorable up to")
            tab.sees(".verdict", f"up torevision {newest}")
            tab.sees(".command", "kvorum restore")
            for revision in (newest - 1, newest - 2):
                tab.page.get_by_role("slider").press("ArrowLeft")
                tab.sees(".command", f"--to-revision={revision} ")
            assert f"--to-revision={newest} " in command_for(tab, str(newest))
            time = tab.page.locator(".verdict dd").nth(1).inner_text()
            for point in (f"{time} UTC", time):
                command = command_for(tab, point)
            run_commands(f"cd {tmp_path}; {command} | tee restored.txt")
    assert str(newest) in (tmp_path / "restored.txt").read_text()


def test_backups_warns_if_a_restore_would_take_another_lineage(
    tab: Tab, member: Twin, tmp_path: Path
) -> None:
    store, data = tmp_path / "store", tmp_path / "data"
    store.mkdir()
    member.etcd.put("/drilled", "")
    back_up(member, store)
    done = kvorum("restore", f"--store={store}", f"--data-dir={data}", "--name=m1", *FLAGS)
    assert done.returncode == 0, done.stderr
    with start_twin(data_dir=data) as drill:
        back_up(drill, store)
    with start_console(f"--endpoints={member.server.target}", f"--store={store}") as console:
        own, other = (one["id"] for one in console.call("backups")["lineages"])
        tab.open(console, "backups")
        tab.sees(".notice", re.compile(f"takes lineage {other} by default.*--lineage={own}"))
        tab.sees(".card .bar", re.compile(f"{other}.*default of a restore"))
        expect(tab.page.locator(".command")).to_have_count(1)
        tab.sees(".command", f"--lineage={own} ")


def test_backups_claims_nothing_of_a_store_that_it_cannot_read_whole(
    tab: Tab, member: Twin, tmp_path: Path
) -> None:
    for _ in range(2):
        member.etcd.put("/stored", "")
        back_up(member, tmp_path)
    manifest = min(tmp_path.glob("*/manifest.json"))
    manifest.unlink()
    manifest.symlink_to("/proc/self/mem")  # a file that fails to be read, also for root
    with start_console(f"--endpoints={member.server.target}", f"--store={tmp_path}") as console:
        tab.open(console, "backups")
        tab.sees(".verdict.warning", "Protection is unknownThe store could not be read whole")
        tab.sees(".alert", f"could not be read, but may be intact{manifest.parent.name}")
        tab.lists(".command", [])


def test_new_key_is_typed_after_its_prefix_and_outlasts_a_doubt_of_the_history(tab: Tab) -> None:
    with (
        start_twin() as twin,
        start_console(f"--endpoints={twin.server.target}", "--allow-writes") as console,
    ):
        twin.etcd.put("/win\\dir/a", "")
        tab.open(console, "keys", prefix='"/win\\\\dir/"')
        tab.click("New key")
        expect(tab.page.locator("dialog input")).to_be_focused()
        tab.page.keyboard.type("b")
        tab.type("Value", "a draft")
        twin.etcd.delete("/win\\dir/a")
        twin.etcd.put("/win\\dir/a", "")
        twin.compact()
        tab.click("Create")
        tab.click("It is the same cluster", within="dialog")
        tab.click("Create")
        tab.sees(".value", "a draft")
        assert twin.etcd.get("/win\\dir/b") == "a draft"


def test_undo_command_outlasts_its_console(tab: Tab, member: Twin) -> None:
    flags = f"--endpoints={member.server.target}", f"--listen=127.0.0.1:{free_port()}"
    member.etcd.put("/undone/a", "")
    with start_console(*flags, "--allow-writes") as first:
        tab.open(first, "keys", prefix="/undone/")
        tab.click("Delete prefix")
        tab.click("Delete 1 key")
        tab.sees(".undo pre", "kvorum keys undelete /undone/")
    with start_console(*flags) as second:
        tab.page.goto("about:blank")
        tab.page.goto(second.url)
        tab.sees("#health", "Healthy")
        tab.sees(".undo pre", "kvorum keys undelete /undone/")
        tab.click("Sample requests")
        tab.sees("th", "Bytes/s")
