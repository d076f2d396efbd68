"""The four views in Chromium, on stock etcd and on Kvorum.

All browser tests are in this file, because Playwright occupies the thread's event loop.
"""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlencode

import pytest

from kvorum import Etcd
from kvorum.proto.ranges import prefix_range
from tests.cluster import start_cluster
from tests.console.conftest import MARKUP, PASSWORD, SECRET_KEY, Site, put_many
from tests.console.running import CHROMIUM_FLAGS, Console, start_console

playwright = pytest.importorskip("playwright.sync_api", reason="run `make interop`")
axe = pytest.importorskip("axe_playwright_python.sync_playwright", reason="run `make interop`")
expect = playwright.expect

DEADLINE_MS = 60_000


class Tab:
    """A browser tab, with short names for what a user does."""

    def __init__(self, page: Any) -> None:
        self.page, self.origin = page, ""
        self.problems: list[str] = []
        page.set_default_timeout(DEADLINE_MS)
        page.on("pageerror", lambda error: self.problems.append(str(error)))
        page.on("dialog", lambda dialog: self.problems.append(dialog.message))
        page.on("console", self._on_message)

    def _on_message(self, message: Any) -> None:
        if not message.text.startswith("Failed to load resource"):  # an API error, shown as such
            self.problems.append(message.text)  # such as a violation of the security policy

    def open(self, console: Console, view: str, **parameters: object) -> None:
        if self.origin != console.origin:
            self.origin = console.origin
            self.page.goto(console.url)
            self.page.wait_for_url("**/#cluster")
        self.page.goto(f"{console.origin}/#{view}?{urlencode(parameters)}")

    def click(self, name: str, role: str = "button", within: str = "body") -> None:
        self.page.locator(within).get_by_role(role, name=name, exact=True).first.click()

    def type(self, label: str, text: str) -> None:
        self.page.get_by_role("textbox", name=label).fill(text)

    def sees(self, selector: str, text: str | re.Pattern[str]) -> None:
        expect(self.page.locator(selector).filter(has_text=text).first).to_be_visible()

    def lists(self, selector: str, texts: list[str]) -> None:
        expect(self.page.locator(selector)).to_have_text(texts)

    def is_accessible(self, scheme: str) -> None:
        self.page.emulate_media(color_scheme=scheme)
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(axe.Axe().axe_script)
        found = self.page.evaluate(
            """axe.run({resultTypes: ["violations"], preload: false}).then(({violations}) =>
                violations.filter(({impact}) => ["serious", "critical"].includes(impact))
                .map(({id, nodes}) => [id, nodes.map(({html}) => html)]))"""
        )
        assert not found


@pytest.fixture(scope="module")
def shared_tab() -> Iterator[Tab]:
    if (chromium := shutil.which("chromium")) is None:
        pytest.skip("no Chromium: install Debian's chromium")
    expect.set_options(timeout=DEADLINE_MS)
    with playwright.sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=chromium, args=CHROMIUM_FLAGS)
        yield Tab(browser.new_page(viewport={"width": 1100, "height": 700}))
        browser.close()


@pytest.fixture
def tab(shared_tab: Tab) -> Iterator[Tab]:
    yield shared_tab
    shared_tab.page.keyboard.press("Escape")
    shared_tab.page.evaluate("location.hash = 'backups'")  # which neither polls nor has a tree
    problems, shared_tab.problems[:] = list(shared_tab.problems), []
    assert not problems


@pytest.fixture
def audit(tab: Tab, request: pytest.FixtureRequest) -> Callable[[], None]:
    """Run axe: in the light theme on one cluster, and in the dark one on the other."""
    scheme = "light" if request.node.callspec.params["site"] == "stock" else "dark"
    return lambda: tab.is_accessible(scheme)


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


def test_keys_opens_by_keyboard_and_shows_formats(
    site: Site, tab: Tab, audit: Callable[[], None]
) -> None:
    tab.open(site.root, "keys")
    tab.page.reload()
    tab.page.get_by_role("link", name="/team/", exact=True).focus()
    for name in ("a/", "config"):
        tab.page.keyboard.press("ArrowRight")
        tab.sees(".tree li li a", name)
        tab.page.keyboard.press("ArrowDown")
    tab.page.keyboard.press("Enter")
    tab.sees(".value", '{ "replicas": 3,')
    for name, text in (("YAML", "replicas: 3"), ("Hex", "00000000 7b 22"), ("Text", '{"replicas"')):
        tab.click(name)
        tab.sees(".value", text)
    audit()
    tab.open(site.root, "keys", key=SECRET_KEY)
    tab.sees(".tree [aria-current]", "db")
    tab.sees(".value", "password: (hidden)")
    tab.click("Reveal")
    tab.sees(".value", PASSWORD)
    tab.open(site.root, "keys", key="/compacted", revision=site.gap)
    tab.sees(".alert", "Compacted")


def test_link_selects_a_key_beyond_the_first_page_and_the_tree_is_one_tab_stop(
    site: Site, tab: Tab
) -> None:
    put_many(site, [b"/far/%03d/k" % n for n in range(130)])
    put_many(site, [b"/far/120/\xff%03d" % n for n in range(110)])
    tab.open(site.root, "keys", key='"/far/120/\\xff105"')
    tab.page.reload()
    tab.lists(".tree [aria-current]", ['"\\xff105"'])
    tab.open(site.root, "keys", key="/far/110/k")
    tab.sees(".tree li:has([aria-current]) > a", "110/")
    tab.page.get_by_role("link", name="Leases").focus()
    tab.page.keyboard.press("Tab")
    tab.lists(".tree :focus", ["k"])
    tab.page.keyboard.press("ArrowUp")
    tab.page.keyboard.press("Tab")
    expect(tab.page.locator(".pane :focus")).to_have_count(1)
    tab.page.keyboard.press("Shift+Tab")
    tab.lists(".tree :focus", ["110/"])
    tab.page.keyboard.press("ArrowUp")
    tab.page.keyboard.press("Enter")
    tab.lists(".tree :focus", ["000/"])
    tab.click("Show more")
    tab.lists(".tree :focus", ["100/"])
    site.etcd.delete_prefix("/far/")


def test_markup_and_binary_keys_stay_text(site: Site, tab: Tab) -> None:
    key = "/odd/<img src=x onerror=alert(1)>&#?"
    tab.open(site.root, "keys", prefix="/odd/", tab="live")
    tab.sees(".pane", "Waiting for changes")
    site.etcd.put(key, MARKUP)
    site.etcd.put(b"/odd/\x00\xff", b"\x00\r\n")
    tab.lists(".pane td a", ['"/odd/\\x00\\xff"', key])
    tab.sees(".pane td", MARKUP)
    tab.click(key, "link")
    tab.lists(".pane h2, .value", [key, MARKUP])
    tab.click("Refresh")
    tab.click('"\\x00\\xff"', "link")
    tab.sees(".value", "00 0d 0a")
    assert not tab.page.locator("main :is(b, img, script)").count()
    tab.click("Edit")
    expect(tab.page.locator("textarea")).to_have_value("00 0d 0a")
    tab.page.get_by_label("Written as").select_option("text")
    tab.sees("dialog", "can be edited as text")
    tab.type("Value", "c3 a4 0a")
    for encoding, text in (("text", "ä\n"), ("hex", "c3 a4 0a")):
        tab.page.get_by_label("Written as").select_option(encoding)
        expect(tab.page.locator("textarea")).to_have_value(text)
    tab.type("Value", "00 ff")
    tab.click("Save")
    tab.sees(".value", "00 ff")
    assert site.etcd.get(b"/odd/\x00\xff") == b"\x00\xff"
    tab.click("Delete")
    tab.sees("dialog", "Delete 1 key")
    tab.page.go_back()
    expect(tab.page.locator("dialog")).to_have_count(0)


def test_create_edit_conflict_restore_and_delete(
    site: Site, tab: Tab, audit: Callable[[], None]
) -> None:
    tab.open(site.root, "keys")
    tab.click("New key")
    tab.type("Key", "/new/key")
    tab.type("Value", "same\nfirst")
    tab.click("Create")
    tab.click("Edit")
    tab.type("Value", "mine")
    site.etcd.put("/new/key", "same\ntheirs")
    tab.click("Save")
    tab.sees("dialog .alert", "has changed since")
    expect(tab.page.locator("textarea")).to_have_value("mine")
    audit()
    tab.click("Cancel")
    tab.sees(".value", "theirs")
    tab.click("History", "link")
    tab.lists(".removed, .added", ["first", "theirs"])
    audit()
    tab.click("Restore")
    tab.click("Restore", within="dialog")
    tab.lists(".removed, .added", ["theirs", "first"])
    assert site.etcd.get("/new/key") == b"same\nfirst"
    tab.click("/new/", "link")
    tab.click("Delete prefix")
    tab.lists("dialog li", ["/new/key"])
    tab.click("Delete 1 key")
    tab.sees(".pane h2", "All keys")
    assert site.etcd.get("/new/key") is None


def test_large_value_is_edited_whole(site: Site, tab: Tab) -> None:
    value = b"\n" + (b"x" * 999 + b"\n") * 1500
    site.etcd.put("/long", value)
    tab.open(site.root, "keys", key="/long")
    tab.click("Show more of the value")
    tab.page.wait_for_function("() => document.querySelector('.value').textContent.length > 2e5")
    tab.click("Edit")
    tab.click("Save")
    tab.sees(".facts", "Version2")
    assert site.etcd.get("/long") == value
    site.etcd.delete("/long")


def test_search_can_be_cancelled_and_leases_count_down(site: Site, tab: Tab) -> None:
    tab.open(site.root, "keys")
    tab.type("Contains", "needle")
    tab.page.get_by_label("Search values too").check()
    tab.page.route("**/api/search", lambda route: None)  # it stays pending
    tab.click("Search")
    tab.click("Cancel")
    tab.sees(".progress", "Cancelled")
    tab.page.unroute("**/api/search")
    tab.click("Search")
    tab.sees(".progress", "1 match.")
    tab.lists(".matches li", ["/team/a/jobs/1"])
    lease = site.etcd.call(lambda client: client.leases.grant(1800)).ID
    site.etcd.call(lambda client: client.kv.put(b"/leased", b"", lease=lease))
    tab.click("Leases", "link")
    tab.sees("tr", re.compile(rf"{lease:x}2\d min \d+ s30 min 0 s/leased"))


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
