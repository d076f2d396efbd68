"""The page, Cluster, Space and Backups in Chromium, on stock etcd and on Kvorum."""

import json
import re
import shutil
import socket
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from kvorum import Etcd
from kvorum.client import op_put
from kvorum.console.connections import CONNECTIONS_MAX
from kvorum.proto.rpc_pb2 import NOSPACE, AlarmRequest
from tests.console.conftest import MARKUP, Site
from tests.console.shell import run_commands
from tests.console.tab import Tab, audit, expect, shared_tab, tab
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster
from tests.support.console.running import DEADLINE_S, Console, start_console
from tests.support.ops_cli import kvorum
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended

__all__ = ["audit", "shared_tab", "tab"]  # fixtures

NAMES = {"stock": "stock etcd", "kvorum": "Kvorum"}
RIGGED = """
from itertools import accumulate, chain, repeat
from kvorum.cli.kvorum import main
from kvorum.console import observer
from kvorum.ops.keys import throttle as t
t.BURST_KEYS, t.KEYS_PER_S, t.WRITES_PER_S, t.QUIET_S = 0, 0.001, 0, 1e9
observer.unix_ms = accumulate(chain([10**12, 2000, 60_000], repeat(2000))).__next__
raise SystemExit(main())
"""
"""A console whose scans stall after a write, and whose third sample comes a minute late."""


@pytest.fixture(scope="module", autouse=True)
def clock(shared_tab: Tab) -> None:
    """The page's time runs as usual, and `fast_forward` skips the wait for the next poll."""
    shared_tab.page.clock.install()


@pytest.fixture
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.node.callspec.params["site"])


def has_no_markup(tab: Tab) -> bool:
    return not tab.page.locator("body b, body script").count()


def test_cluster_shows_members_charts_and_findings(
    site: Site, kind: str, tab: Tab, audit: Callable[[], None]
) -> None:
    header = site.etcd.call(lambda client: client.maintenance.status()).header
    tab.open(site.root, "cluster")
    row = rf"{re.escape(MARKUP)}.*{header.member_id:x}leader{NAMES[kind]}3\.6.*of 2\.1 GB.*-\d\d-"
    tab.sees("tr", re.compile(row))
    tab.sees(".summary", re.compile("1 of 1 healthy.*Alarmsnone"))
    tab.sees("header", re.compile(rf"cluster {header.cluster_id:x}.*Healthy", re.DOTALL))
    tab.sees("summary", "checks passed")
    tab.sees("tr", "not compared between members: not requested")
    tab.click("Also compare data")
    expect(tab.page.locator("details")).to_contain_text("equal on 1 member")
    tab.page.get_by_text("checks passed").click()
    tab.sees("details tr", "root.crt is valid until")
    tab.page.clock.fast_forward(2000)
    tab.sees(".chart", re.compile(r"Requests per second\d"))
    size = tab.page.locator(".chart", has_text="quota 2.1 GB").locator(".area").last
    assert size.evaluate("area => area.getBBox().height") < 1
    assert has_no_markup(tab)
    tab.fits_a_phone("meter", ".id", '[data-label="Certificate expiry"]:is(td)')
    audit()


def test_space_leads_from_the_file_to_the_keys_with_one_scan(
    site: Site, kind: str, tab: Tab, audit: Callable[[], None]
) -> None:
    largest = f"/space/{MARKUP}"
    site.etcd.put(largest, "replaced")
    site.etcd.put(largest, "v" * 5000)
    site.root.call("space")
    site.etcd.put("/space/newer", "")
    tab.open(site.root, "space")
    tab.sees(".progress", "Measured less than a minute ago")
    tab.sees(".largest a", largest)
    tab.sees(".explained", re.compile(r"Keys and values\d.*History and overhead\d.*Free pages\d"))
    warning = tab.page.locator(".note:visible", has_text="delays writes")
    expect(warning).to_have_count(int(kind == "stock"))
    tab.click("Measure history")
    tab.sees(".explained", re.compile(r"History\d.*Overhead\d"))
    tab.sees("tr", re.compile(rf"^/space/25\.1 kB{len(largest) + len('replaced')} B"))
    site.etcd.put("/registry/pods/shop/later", "")
    run_commands(tab.page.locator(".explained code").inner_text() + " --dry-run")
    tab.page.clock.fast_forward("03:00")
    tab.sees(".progress", "Measured 3 minutes ago")
    assert has_no_markup(tab)
    tab.fits_a_phone(".treemap", ".largest a", ".parts")
    audit()

    tab.click("/registry/", "link", ".columns")
    tab.lists(".treemap > * > a > span", ["pods/", "secrets/"])
    tab.click("By Kubernetes resource", "link")
    tab.lists(".named", ["pods", "secrets"])
    pods, secrets = (one.bounding_box() for one in tab.page.locator(".treemap > *").all())
    stored = site.etcd.get_prefix("/registry/")
    sizes = [len(key) + len(value) for key, value in stored.items() if value]
    assert pods["width"] / secrets["width"] == pytest.approx(sizes[0] / sizes[1], rel=0.01)
    tab.page.locator(".inner a").first.click()
    tab.lists(".trail > *", ["All keys", "/registry/", "pods/", "shop/"])
    tab.lists(".named", ["web"])
    tab.click("Measure again")
    tab.lists(".named", ["web", "later"])
    tab.click("web", "link")
    tab.page.wait_for_url("**/#keys?key=%2Fregistry%2Fpods%2Fshop%2Fweb")

    tab.open(site.root, "space", prefix=largest.partition("</b>")[0] + "</")
    tab.sees(".trail h2", "<b>bold</")
    tab.sees(".treemap", "b><script>")
    assert has_no_markup(tab)
    site.etcd.delete_prefix("/space/")
    site.etcd.delete("/registry/pods/shop/later")


def test_backups_shows_what_is_not_covered_the_gap_and_the_command(
    site: Site, tab: Tab, audit: Callable[[], None]
) -> None:
    site.etcd.put("/uncovered", "")
    revision = site.etcd.call(lambda client: client.kv.delete(b"/uncovered")).header.revision
    newest = site.root.call("backups")["backups"][-1]
    tab.open(site.root, "backups")
    uncovered = revision - newest["revision"]
    tab.sees(".verdict", re.compile(rf"point is from .* ago; {uncovered:,} newer revisions are"))
    tab.sees(".ticks", f"{newest['time'][:23].replace('T', ' ')}revision {newest['revision']}")
    tab.sees(".legend", re.compile(rf"Gaps: {site.gap}.{site.gap + 1}Not backed up: "))
    tab.sees(".explained", "The backups of one history")
    tab.type("Revision or time", str(site.gap))
    tab.click("Show command")
    tab.sees(".alert", str(site.gap))
    site.etcd.put("/uncovered", "")
    tab.page.clock.fast_forward(15_000)
    tab.sees(".verdict", f"{uncovered + 1:,} newer revisions are not backed up")
    expect(tab.page.get_by_role("textbox")).to_have_value(str(site.gap))
    tab.page.get_by_role("slider").press("Home")
    tab.sees(".command", "--to-revision=1 ")
    tab.fits_a_phone(".ticks span", ".command button", "td:last-child")
    audit()
    site.etcd.delete("/uncovered")


def test_pages_stay_true_as_a_mixed_cluster_and_then_the_console_fail(
    site: Site, kind: str, tab: Tab, audit: Callable[[], None], tmp_path: Path
) -> None:
    """The console talks to the first member, of the site's kind, which is the last to survive."""
    kinds = ["kvorum", "stock3.6"][:: 1 if kind == "kvorum" else -1]
    with start_cluster([*kinds, "stock3.6"]) as cluster:
        flags = [f"--endpoints={cluster.endpoints[0]}", f"--store={tmp_path}"]
        with start_console(*flags, program=[sys.executable, "-c", RIGGED]) as console:
            check_gap_and_members(tab, console, kinds)
            check_partial_scan(tab, console, cluster)
            check_foreign_stores(tab, console, Path(site.root.call("backups")["store"]), tmp_path)
            check_own_backup(tab, cluster, flags, tmp_path)
            check_lost_members(tab, console, cluster)
            audit()
            check_idle_connections_and_silence(tab, console)
    tab.page.clock.fast_forward(60_000)
    tab.sees(".alert", "The console is not responding")
    tab.lists(".summary dd", ["unknown"] * 5)


def check_gap_and_members(tab: Tab, console: Console, kinds: list[str]) -> None:
    for _ in range(3):
        console.call("status")
    tab.open(console, "cluster")
    names = [NAMES[kind.removesuffix("3.6")] for kind in (*kinds, "stock")]
    expect(tab.page.locator('td[data-label="Server"]')).to_contain_text(names)
    expect(tab.page.locator(".chart", has_text="Database size").locator(".line")).to_have_count(2)


def check_partial_scan(tab: Tab, console: Console, cluster: Cluster) -> None:
    assert console.call("space", prefix="/idle/")["is_done"]
    with Etcd(cluster.endpoints, timeout_s=60) as etcd:
        puts = [op_put(b"/many/%d/%d" % divmod(number, 60), b"") for number in range(120)]
        etcd.call(lambda client: client.kv.txn().then(*puts).commit())
    tab.open(console, "space", prefix="/many/")
    tab.sees(".progress", re.compile(r"^[1-9]\d? keys?, .* so far.*Throttled"))
    tab.sees(".treemap", "0/")
    tab.click("Pause")
    tab.sees(".progress", re.compile(r"^[1-9]\d? keys?, .*Paused"))
    tab.click("Continue")
    tab.click("Full speed")
    tab.sees(".progress", re.compile(r"^120 keys, .*Measured"))


def check_foreign_stores(tab: Tab, console: Console, foreign: Path, store: Path) -> None:
    tab.open(console, "backups")
    tab.sees(".verdict", "Not protected: the store has no complete backup")
    shutil.copytree(foreign, store, dirs_exist_ok=True)
    tab.page.clock.fast_forward(15_000)
    tab.sees(".verdict", "Not protected: these are backups of another cluster")
    # As after a restore with the same flags: our ID, and revisions that we never had.
    cluster_id = console.call("status")["id"]
    for path in store.glob("*/manifest.json"):
        path.write_text(json.dumps(json.loads(path.read_text()) | {"cluster_id": cluster_id}))
    tab.page.clock.fast_forward(15_000)
    tab.sees(".verdict", "Not protected: these are backups of another history")
    expect(tab.page.locator(".command")).to_have_count(1)


def check_own_backup(tab: Tab, cluster: Cluster, flags: list[str], store: Path) -> None:
    assert kvorum("backup", "--once", *flags).returncode == 0
    tab.page.clock.fast_forward(15_000)
    tab.sees(".verdict.ok", re.compile("^Protected.*the latest revision is backed up.Restorable"))
    tab.sees(".verdict.ok", re.compile("but not their contents. kvorum backup --verify --store="))
    check_refusal(tab, store)
    path = max(store.glob("*/manifest.json"))
    [snapshot] = path.parent.glob("full.db*")
    moved = snapshot.rename(snapshot.with_name("moved"))
    tab.page.clock.fast_forward(15_000)
    tab.sees(".verdict h2", f"Not protected: backup {path.parent.name} cannot be restored")
    moved.rename(snapshot)
    manifest = json.loads(path.read_text())
    path.write_text(json.dumps(manifest | {"time_ms": manifest["time_ms"] - 2 * 3600_000}))
    tab.page.clock.fast_forward(15_000)
    tab.sees(".verdict.ok", "2 hours ago; the latest revision is backed up")
    with Etcd(cluster.endpoints, timeout_s=60) as etcd:
        etcd.put("/after", "the backup")
    tab.page.clock.fast_forward(15_000)
    tab.sees(".verdict", "1 newer revision is not")
    tab.lists(".verdict h2", ["Protected, except for the last minute"])
    tab.page.clock.fast_forward(45_000)
    tab.sees(".verdict.warning", re.compile("are behind.*2 hours ago; 1 newer revision is not"))


def check_refusal(tab: Tab, store: Path) -> None:
    """Beside a much larger lineage, the cluster looks as if it had come back empty."""
    path = sorted(store.glob("*/manifest.json"))[-2]
    path.write_text(json.dumps(json.loads(path.read_text()) | {"size_bytes": 10**9}))
    tab.page.clock.fast_forward(15_000)
    tab.sees(".alert", re.compile("choose a lineage.*a cluster that lost its data"))
    expect(tab.page.locator(".command")).to_have_count(0)


def check_lost_members(tab: Tab, console: Console, cluster: Cluster) -> None:
    cluster.move_leader(1)
    with Calls(cluster.targets[0]) as calls:
        alarm = {"memberID": cluster.status(0).header.member_id, "alarm": NOSPACE}
        calls.alarm_call(AlarmRequest(action=AlarmRequest.ACTIVATE, **alarm), timeout=DEADLINE_S)
        tab.page.clock.fast_forward(5000)
        tab.sees("#health", "Alarm: NOSPACE")
        tab.open(console, "cluster")
        tab.sees(".alert code", f"--auto-disalarm --endpoints={cluster.endpoints[0]}")
        calls.alarm_call(AlarmRequest(action=AlarmRequest.DEACTIVATE, **alarm), timeout=DEADLINE_S)
    cluster.kill(2)
    tab.open(console, "keys")
    tab.page.clock.fast_forward(5000)
    tab.sees("#health", "2 of 3 healthy")
    cluster.kill(1)
    tab.open(console, "space", prefix="/many/")
    tab.sees(".progress", re.compile(r"^120 keys, .*Measured"))
    # Until then, reading the alarms would wait for its timeout.
    wait_until(lambda: not cluster.status(0).leader, "the leader is missed", timeout_s=DEADLINE_S)
    tab.open(console, "backups")
    tab.page.clock.fast_forward(5000)
    tab.sees("#health", "No quorum")
    tab.sees(".verdict", re.compile("^Protection is unknown.* ago.*Newer than the backupsunknown"))
    tab.open(console, "cluster")
    tab.sees(".summary", re.compile(r"1 of 3 reachable.*at least \d+Alarmsunknown"))
    tab.sees("tr", re.compile("^m3.*unreachable(unknown){6}$"))


def check_idle_connections_and_silence(tab: Tab, console: Console) -> None:
    address = ("127.0.0.1", urlsplit(console.url).port or 0)
    with ExitStack() as stack:
        idle = [
            stack.enter_context(socket.create_connection(address, DEADLINE_S))
            for _ in range(CONNECTIONS_MAX + 1)
        ]
        assert idle[0].recv(1) == b""
        tab.open(console, "space", prefix="/many/0/")
        tab.sees(".progress", "60 keys")
    tab.page.route("**/api/status", lambda _: None)  # never answered
    with tab.page.expect_request("**/api/status"):
        tab.page.clock.fast_forward(5000)
    tab.page.clock.fast_forward(10_000)
    tab.sees("#health", "Console offline")
    tab.sees("#outdated", "This page may be outdated")
    tab.page.unroute("**/api/status")
    tab.set_hidden(False)  # which polls at once
    tab.open(console, "cluster")
    tab.sees("#health", "No quorum")


def test_user_limited_to_a_prefix_sees_it_in_every_view(site: Site, tab: Tab) -> None:
    tab.open(site.alice, "keys", key="/team/a/config")
    tab.lists(".tree a", ["/team/", "a/", "config", "jobs/"])
    tab.sees(".value", "replicas")
    assert not tab.page.get_by_role("button", name=re.compile("Edit|Delete|New")).count()
    tab.open(site.alice, "keys", key="/team/b/config")
    tab.sees(".pane .alert", "Permission denied")
    tab.open(site.alice, "keys", text="config")
    tab.lists(".matches li", ["/team/a/config"])
    tab.open(site.alice, "space")
    tab.lists(".named", ["/team/"])
    tab.lists(".largest a", ["/team/a/config", "/team/a/jobs/1"])
    assert not tab.page.locator(".parts").count()  # the rest of the file is not just overhead
    tab.open(site.alice, "cluster")
    tab.sees(".summary", "1 of 1 healthy")
    tab.open(site.alice, "backups")
    tab.sees("main", "--store")
    tab.page.evaluate("localStorage.clear()")
    tab.page.reload()
    tab.sees(".alert", "The token is missing")
    tab.origin = ""


@pytest.mark.soak  # it waits for the timeouts of several requests
def test_lost_quorum_is_explained(tab: Tab) -> None:
    with (
        start_cluster(["kvorum", "kvorum"]) as cluster,
        start_console(f"--endpoints={cluster.endpoints[0]}", "--command-timeout=2s") as console,
    ):
        tab.open(console, "keys")
        tab.sees(".tree", "No keys.")
        cluster.kill(1)
        tab.click("Refresh")
        tab.sees(".tree .alert", "The request failed")
        tab.click("Cluster", "link")
        tab.sees(".alert", re.compile("No quorum.*m2 is unreachable"))
        tab.open(console, "keys", tab="live")
        tab.sees(".pane", "Reconnecting")
        cluster.restart(1)
        tab.sees(".pane", "Waiting for changes")
        with Etcd(cluster.endpoints, timeout_s=60) as etcd:
            etcd.put("after", "the outage")
        tab.sees(".pane td", "the outage")
