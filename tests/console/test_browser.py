"""The page, Cluster, Space and Backups in Chromium, on stock etcd and on Kvorum."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable

import pytest

from kvorum import Etcd
from kvorum.proto.ranges import prefix_range
from tests.cluster import start_cluster
from tests.console.conftest import MARKUP, Site, put_many
from tests.console.running import start_console
from tests.console.tab import Tab, audit, shared_tab, tab

__all__ = ["audit", "shared_tab", "tab"]  # fixtures


def test_cluster_shows_members_charts_and_findings(
    site: Site, tab: Tab, audit: Callable[[], None]
) -> None:
    tab.open(site.root, "cluster")
    tab.sees("tr", re.compile(rf"{re.escape(MARKUP)}.*leader3\.6.*of 2\.1 GB.*\d{{4}}-\d\d-\d\d"))
    tab.sees(".summary", "1 of 1 healthy")
    tab.click("Also compare data")
    tab.page.get_by_text("checks passed").click()
    tab.sees("details tr", "root.crt is valid until")
    tab.sees(".chart", re.compile(r"Requests per second\d"))
    assert not tab.page.locator("main b, main script").count()
    audit()


def test_a_throttled_scan_says_so_and_restarts_at_full_speed(site: Site, tab: Tab) -> None:
    stalling = (
        "from kvorum.cli.kvorum import main; from kvorum.ops.keys import throttle as t;"
        "t.BURST_KEYS, t.KEYS_PER_S, t.QUIET_S = 0, 0.001, 1e9; raise SystemExit(main())"
    )
    root = site.certificates.pair("root")
    flags = [*site.flags, f"--cert={root.cert}", f"--key={root.key}"]
    with start_console(*flags, program=[sys.executable, "-c", stalling]) as console:
        assert console.call("search", prefix="/team/", text="/")["scanned"]  # idle, so unthrottled
        put_many(site, [b"/many/%d" % number for number in range(100)])
        tab.open(console, "space", prefix="/many/")
        tab.sees(".progress", "Throttled to avoid delaying writes.")
        tab.click("Restart at full speed")
        tab.sees(".progress", re.compile(r"^100 keys, "))
    site.etcd.call(lambda client: client.kv.delete(*prefix_range(b"/many/")))


def test_space_groups_by_prefix_and_by_resource(
    site: Site, tab: Tab, audit: Callable[[], None]
) -> None:
    tab.open(site.root, "space", prefix="/registry/", by="kubernetes")
    tab.lists("td:first-child", ["pods/shop/", "secrets/shop/"])
    pods, secrets = (one.bounding_box() for one in tab.page.locator(".treemap > *").all())
    sizes = [len(key) + len(value) for key, value in site.etcd.get_prefix("/registry/").items()]
    assert pods["width"] / secrets["width"] == pytest.approx(sizes[0] / sizes[1], rel=0.01)
    audit()
    tab.open(site.root, "space", prefix="/registry/", depth=1)
    tab.page.locator(".treemap a").first.click()
    tab.lists("td:first-child", ["/registry/pods/shop/"])


def test_backups_shows_the_gap_and_the_command(
    site: Site, tab: Tab, audit: Callable[[], None]
) -> None:
    tab.open(site.root, "backups")
    tab.sees(".legend", re.compile(rf"Gaps: {site.gap}.{site.gap + 1}"))
    tab.type("Revision or time", str(site.gap))
    tab.click("Show command")
    tab.sees(".alert", str(site.gap))
    tab.page.get_by_role("slider").press("Home")
    tab.sees(".command", "--to-revision=1 ")
    audit()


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
    tab.lists("td:first-child", ["/team/a/"])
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
        tab.sees(".tree .alert", "No quorum")
        tab.click("Cluster", "link")
        tab.sees(".alert", re.compile("No quorum.*m2 is unreachable"))
        tab.open(console, "keys", tab="live")
        tab.sees(".pane", "Reconnecting")
        cluster.restart(1)
        tab.sees(".pane", "Waiting for changes")
        with Etcd(cluster.endpoints, timeout_s=60) as etcd:
            etcd.put("after", "the outage")
        tab.sees(".pane td", "the outage")
