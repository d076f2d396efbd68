"""The Keys view in Chromium, on stock etcd and on Kvorum."""

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from kvorum import Etcd
from tests.console.conftest import MARKUP, PASSWORD, SECRET, SECRET_KEY, Site, put_many
from tests.console.shell import run_commands
from tests.console.tab import Tab, audit, expect, shared_tab, tab
from tests.support.cluster import start_cluster
from tests.support.console.running import start_console

pytestmark = pytest.mark.extended

__all__ = ["audit", "shared_tab", "tab"]  # fixtures

HOSTILE = "<img src=x onerror=alert(1)>&#?"


def has_no_markup(tab: Tab) -> None:
    assert not tab.page.locator(":is(main, dialog) :is(b, img, script)").count()


def fits_a_phone(tab: Tab, *visible: str) -> None:
    """At 390 pixels nothing scrolls sideways, and the first of each selector is within them."""
    before = tab.page.viewport_size
    tab.page.set_viewport_size({"width": 390, "height": 700})
    try:
        assert tab.page.evaluate("document.documentElement.scrollWidth") <= 390
        for selector in visible:
            box = tab.page.locator(selector).first.bounding_box()
            assert 0 <= box["x"] < box["x"] + box["width"] <= 390, selector
    finally:
        tab.page.set_viewport_size(before)


def downloaded(tab: Tab) -> bytes:
    with tab.page.expect_download() as download:
        tab.click("Download")
    return Path(download.value.path()).read_bytes()


def copied(tab: Tab, button: str) -> str:
    tab.page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    tab.click(button)
    tab.sees("button", "Copied")
    return str(tab.page.evaluate("navigator.clipboard.readText()"))


def test_keys_opens_by_keyboard_and_shows_formats(
    site: Site, tab: Tab, audit: Callable[[], None]
) -> None:
    tab.open(site.root, "keys")
    tab.page.reload()
    tab.page.locator(".tree").get_by_role("link", name="/team/", exact=True).focus()
    for name in ("a/", "config"):
        tab.page.keyboard.press("ArrowRight")
        tab.sees(".tree li li a", name)
        tab.page.keyboard.press("ArrowDown")
    tab.page.keyboard.press("Enter")
    tab.sees(".value", '{ "replicas": 3,')
    tab.lists(".token-name, .token-number", ['"replicas"', "3", '"debug"'])
    expect(tab.page.locator(".value .row")).to_have_count(4)
    assert copied(tab, "Copy value") == '{\n  "replicas": 3,\n  "debug": false\n}'
    assert downloaded(tab) == site.etcd.get("/team/a/config")
    audit()
    fits_a_phone(tab, ".value", ".pane .danger")
    for name, text in (("YAML", "replicas: 3"), ("Hex", "00000000 7b 22"), ("Text", '{"replicas"')):
        tab.click(name)
        tab.sees(".value", text)
    tab.open(site.root, "keys", key=SECRET_KEY)
    tab.sees(".tree [aria-current]", "db")
    tab.sees(".value", "password: (hidden)")
    expect(tab.page.get_by_role("button", name="Download")).to_have_count(0)
    tab.click("Reveal")
    tab.sees(".value", PASSWORD)
    tab.sees(".kubectl", "kubectl edit secrets db --namespace=shop")
    expect(tab.page.get_by_role("button", name="Edit")).to_have_count(0)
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
    key = f"/odd/{HOSTILE}"
    tab.open(site.root, "keys", prefix="/odd/", tab="live")
    tab.sees(".pane", "Waiting for changes")
    site.etcd.put(key, MARKUP)
    site.etcd.put(b"/odd/\x00\xff", b"\x00\r\n")
    tab.lists(".pane td a", ['"/odd/\\x00\\xff"', key])
    tab.sees(".pane td", MARKUP)
    tab.click("Contents", "link")
    tab.lists(".children a, .preview", ['"\\x00\\xff"', "\\x00\\r\\n", HOSTILE, MARKUP])
    has_no_markup(tab)
    tab.open(site.root, "keys", prefix="/odd/", text="<", values="on")
    tab.lists(".matches a, .matches small", [key, MARKUP])
    has_no_markup(tab)
    tab.click(key, "link")
    tab.lists(".pane h2, .value", [key, MARKUP])
    tab.sees(".token-name", "<script>")
    has_no_markup(tab)
    site.etcd.put(key, json.dumps({MARKUP: 1}))
    site.etcd.put(key, json.dumps({MARKUP: HOSTILE}))
    tab.click("History", "link")
    tab.sees(".change", f'{MARKUP}: 1 → "{HOSTILE}"')
    tab.sees(".added", HOSTILE)
    has_no_markup(tab)
    tab.click("Refresh")
    tab.click('"\\x00\\xff"', "link")
    tab.sees(".value", "00 0d 0a")
    assert downloaded(tab) == b"\x00\r\n"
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
    text = "\ufeffa\xa0\u3000\u200c👩\u200d💻\ufffd\r\nb\r\n"
    site.etcd.put(b"/odd/\x00\xff", text)
    tab.sees(".facts", "Version3")
    tab.click("Edit")
    for encoding in ("hex", "text"):
        tab.page.get_by_label("Written as").select_option(encoding)
    expect(tab.page.locator("textarea")).to_have_value(text.replace("\r", ""))
    tab.type("Value", text.replace("\r", "") + "c\n")
    tab.click("Save")
    tab.sees(".facts", "Version4")
    assert site.etcd.get(b"/odd/\x00\xff") == f"{text}c\r\n".encode()
    tab.click("Edit")
    tab.sees("dialog", "keeps its lease")
    site.etcd.delete(b"/odd/\x00\xff")
    tab.click("Save")
    tab.sees("dialog", "created without a lease")
    expect(tab.page.locator("dialog")).not_to_contain_text("keeps its lease")
    tab.click("Create it again")
    tab.click("Delete")
    tab.sees("dialog", "Delete 1 key")
    tab.page.go_back()
    expect(tab.page.locator("dialog")).to_have_count(0)


def test_open_value_follows_its_key_and_its_history_says_who_changed_what(
    site: Site, tab: Tab, request: pytest.FixtureRequest
) -> None:
    def write(replicas: int, manager: str) -> None:
        entry = {"manager": manager, "time": f"2026-01-0{replicas}T10:00:00Z"}
        metadata = {"name": "web", "uid": "1", "managedFields": [entry]}
        document = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata}
        site.etcd.put(key, json.dumps({**document, "spec": {"replicas": replicas}}))

    key = "/followed/web"
    site.etcd.put("/followed/namespaces/kube-system", "")  # the mark of an API server's prefix
    tab.open(site.root, "keys", key=key)
    tab.sees(".pane", "This key does not exist.")
    write(1, "helm")
    tab.sees(".kubectl", "kubectl edit deployment.apps web")
    tab.click("JSON")
    tab.sees(".value", '"replicas": 1')
    write(2, "kubectl")
    tab.sees(".value", '"replicas": 2')
    tab.lists(".live", ["live"])
    site.etcd.delete(key)
    tab.sees(".pane", "This key has been deleted.")
    is_stock = request.node.callspec.params["site"] == "stock"
    expect(tab.page.locator(".empty .if-stock:visible")).to_have_count(int(is_stock))
    tab.click("Look for earlier versions", "link")
    changes = ["spec.replicas: 1 → 22026-01-02T10:00:00Z by kubectl"]
    changes.append("apps/v1 Deployment2026-01-01T10:00:00Z by helm")
    tab.lists(".versions td:nth-child(2)", ["deleted", *changes])
    write(3, "helm")
    tab.click("Show the new versions")
    tab.sees(".versions tr", "current")
    site.etcd.delete_prefix("/followed/")


def test_editor_keeps_work_warns_and_continues_after_a_conflict(
    site: Site, tab: Tab, audit: Callable[[], None]
) -> None:
    page, area = tab.page, tab.page.locator("textarea")
    tab.open(site.root, "keys", key="/new/other")
    tab.click("New key")
    expect(page.get_by_role("textbox", name="Key")).to_have_value("/new/")
    tab.type("Key", "/new/key")
    tab.type("Value", '{"a":1}')
    tab.click("Create", within="dialog")
    tab.click("Edit")
    tab.click("Indent JSON")
    expect(area).to_have_value('{\n  "a": 1\n}')
    tab.type("Value", '{"a": 2,}')
    for _ in range(3):  # a browser lets a page refuse only the first Escape
        page.keyboard.press("Escape")
    tab.click("Keep editing")
    url = page.url
    page.go_back()
    tab.click("Keep editing")
    expect(page).to_have_url(url)
    tab.lists(".pane h2", ["/new/key"])
    with page.expect_event("dialog") as asked:
        page.evaluate("setTimeout(() => location.reload())")
    assert (asked.value.type, tab.problems.pop()) == ("beforeunload", "")
    asked.value.dismiss()
    expect(area).to_have_value('{"a": 2,}')
    page.get_by_role("button", name="Save").dblclick()
    tab.sees("dialog .notice", re.compile(r"valid JSON, and this is not: line 1, column \d"))
    assert site.etcd.get("/new/key") == b'{"a":1}'
    tab.type("Value", json.dumps({"a": MARKUP}))
    site.etcd.put("/new/key", "a: theirs")
    tab.click("Save")
    tab.lists("dialog :is(.removed, .added)", ["a: theirs", json.dumps({"a": MARKUP})])
    has_no_markup(tab)
    audit()
    fits_a_phone(tab, "dialog .primary", "dialog .added")
    tab.type("Value", "a: [mine")
    page.get_by_role("button", name="Overwrite revision").click()
    tab.sees("dialog .notice", "valid YAML, and this is not")
    tab.click("Save anyway")
    tab.sees(".value", "a: [mine")
    tab.click("Edit")
    tab.type("Value", "unwanted")
    page.go_back()
    tab.click("Discard")
    tab.lists(".pane h2", ["/new/other"])
    page.go_forward()
    tab.click("Edit")
    tab.type("Value", "unwanted")
    tab.click("Cancel")
    tab.click("Discard")
    tab.click("History", "link")
    tab.lists(".removed, .added", ["a: theirs", "a: [mine"])
    audit()
    fits_a_phone(tab, ".versions button", ".added")
    tab.click("Restore")
    tab.click("Restore", within="dialog")
    tab.lists(".removed, .added", ["a: [mine", "a: theirs"])
    assert site.etcd.get("/new/key") == b"a: theirs"
    tab.click("Value", "link")
    tab.click("Delete")
    tab.click("Delete 1 key")
    tab.sees(".undo", re.compile(r"kvorum keys undelete /new/key --revision=\d+ --endpoints="))
    assert site.etcd.get("/new/key") is None


def test_prefix_is_a_table_and_its_deletion_is_typed_and_undone(
    site: Site, tab: Tab, audit: Callable[[], None]
) -> None:
    prefix = f"/it's $(a) {HOSTILE}/"
    names = [f"user-{n:03}" for n in range(120)]
    put_many(site, [f"{prefix}{name}".encode() for name in (*names, "a/1", "a/2")])
    lease = site.etcd.call(lambda client: client.leases.grant(1800)).ID
    put = site.etcd.call(lambda client: client.kv.put(f"{prefix}b".encode(), b"held", lease=lease))
    tab.open(site.root, "keys", prefix=prefix)
    tab.lists(".total", ["123 keys"])
    tab.sees(".children tr", "a/2 keys")
    row = rf"bheld4 Brevision {put.header.revision}lease {lease:016x} · \d+ min"
    tab.sees(".children tr", re.compile(row))
    fits_a_phone(tab, ".children .lease", ".pager a", ".finders button")
    for link, shown in (("Next", names[48:98]), ("Next", names[98:]), ("Previous", names[48:98])):
        tab.click(link, "link")
        tab.lists(".children a", shown)
    tab.type("Filter", "R-11")
    tab.lists(".children a", names[110:])
    audit()
    tab.type("Jump to", "user-1")
    tab.click("Go")
    tab.lists(".children a", names[100:])
    site.etcd.put(f"{prefix}z", "")
    tab.click("Refresh")
    tab.lists(".total", ["124 keys"])
    tab.type("Jump to", "a/2")
    tab.click("Go")
    tab.lists(".pane h2", [f"{prefix}a/2"])
    tab.click(prefix, "link", within=".pane h2")

    tab.click("Delete prefix")
    tab.sees(
        "dialog dl", re.compile(f"{re.escape(prefix)}Cluster{put.header.cluster_id:x} at http")
    )
    tab.sees("dialog .note", re.compile("next compaction.*lease has expired"))
    tab.type("Type the prefix", prefix[:-1])
    expect(tab.page.get_by_role("button", name="Delete 124 keys")).to_be_disabled()
    tab.type("Type the prefix", prefix)
    has_no_markup(tab)
    site.etcd.put(f"{prefix}unseen", "")
    tab.click("Delete 124 keys")
    tab.sees("dialog .alert", "nothing was deleted")
    before = site.etcd.get_prefix(prefix)
    tab.click("Try again")
    expect(tab.page.get_by_role("button", name="Delete 125 keys")).to_be_disabled()
    tab.type("Type the prefix", prefix)
    tab.click("Delete 125 keys")
    tab.sees(".undo", "Deleted 125 keys")
    tab.lists(".total", ["0 keys"])
    has_no_markup(tab)
    audit()
    assert not site.etcd.get_prefix(prefix)
    site.etcd.put(f"{prefix}z", "newer")
    run_commands(copied(tab, "Copy command"))
    assert site.etcd.get_prefix(prefix) == {**before, f"{prefix}z".encode(): b"newer"}
    site.etcd.delete_prefix(prefix)
    site.etcd.call(lambda client: client.leases.revoke(lease))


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
    tab.open(site.root, "keys", tab="search")
    tab.type("Contains", "EEDL")
    tab.page.get_by_label("Search values too").check()
    tab.page.route("**/api/search", lambda route: None)  # it stays pending
    tab.click("Search")
    tab.click("Cancel")
    tab.sees(".progress", "Cancelled")
    tab.page.unroute("**/api/search")
    tab.click("Search")
    tab.sees(".progress", "1 match.")
    tab.lists(".matches :is(a, small, mark)", ["/team/a/jobs/1", "needle", "eedl"])
    tab.page.get_by_label("Ignore case").uncheck()
    tab.click("Search")
    tab.sees(".progress", "0 matches.")
    lease = site.etcd.call(lambda client: client.leases.grant(1800)).ID
    site.etcd.call(lambda client: client.kv.put(b"/leased", b"", lease=lease))
    tab.click("Leases", "link")
    tab.sees("tr", re.compile(rf"{lease:016x}2\d min \d+ s30 min 0 s/leased"))
    tab.lists(".links [aria-current]", ["Leases"])
    tab.page.get_by_role("cell").get_by_role("link", name="/leased").focus()
    site.etcd.call(lambda client: client.kv.put(b"/leased2", b"", lease=lease))
    tab.sees("td a", "/leased2")
    tab.lists("td a:focus", ["/leased"])


def test_value_follows_through_outages_and_either_survivor_serves_stale_reads(tab: Tab) -> None:
    def put_and_compact(value: str) -> None:
        etcd.put("/a/key", "skipped")
        put = etcd.call(lambda client: client.kv.put(b"/a/key", value.encode()))
        etcd.call(lambda client: client.kv.compact(put.header.revision))

    with (
        start_cluster(["stock3.6", "kvorum"]) as cluster,
        Etcd(cluster.endpoints, timeout_s=60) as etcd,
        start_console(
            f"--endpoints={','.join(cluster.endpoints)}", "--command-timeout=2s", "--allow-writes"
        ) as console,
    ):
        tab.open(console, "keys", key="/a/key")
        for killed in (0, 1):
            tab.lists(".live", ["live"])
            put_and_compact("compacted")
            tab.sees(".value", "compacted")
            with tab.page.expect_event("requestfailed", lambda one: one.url.endswith("/follow")):
                tab.set_hidden(True)
            put_and_compact(f"round {killed}")
            tab.set_hidden(False)
            tab.sees(".value", f"round {killed}")
            cluster.wait_equal_hashes()
            cluster.kill(killed)
            if killed:
                tab.click("Refresh")
                tab.sees(".tree .alert", re.compile("The request failed|No endpoint"))
            tab.lists(".live", ["not updating"])
            tab.click("Show possibly stale data")
            tab.lists(".live, .value", ["possibly stale", f"round {killed}"])
            expect(tab.page.get_by_role("button", name=re.compile("Edit|New"))).to_have_count(0)
            tab.click("/a/", "link", within=".pane")
            tab.lists(".total, .preview", ["1 key", f"round {killed}"])
            tab.sees(".stale", "Possibly stale.")
            tab.lists("#session", ["read-only"])
            if not killed:
                tab.is_accessible("light")
                tab.click("key", "link", within=".pane")
                cluster.restart(killed)
                tab.sees("button", "Edit")
                tab.lists("#session", ["writes allowed"])
                expect(tab.page.locator(".stale")).to_be_empty()


def test_limited_user_is_told_that_a_list_is_partial(site: Site, tab: Tab) -> None:
    for view in ("keys", "space"):
        tab.open(site.alice, view, prefix="/team/")
        tab.sees(".note", "may read only some of the keys")


def test_history_of_a_secret_says_that_hidden_data_changed_and_offers_no_restore(
    site: Site, tab: Tab
) -> None:
    key = "/kubernetes.io/secrets/shop/rotated"
    for password in ("YQ==", "Yg=="):
        site.etcd.put(key, json.dumps(SECRET | {"data": {"password": password}}))
    tab.open(site.root, "keys", key=key, tab="history")
    tab.sees(".empty", "Only hidden data differs.")
    tab.sees(".note", "kvorum keys undelete")
    tab.lists(".versions button", [])
    site.etcd.delete(key)


def test_diff_draws_changed_white_space(site: Site, tab: Tab) -> None:
    for value in ("one\ntwo\n\nend", "one\r\ntwo \n\r\n\ufeffend"):
        site.etcd.put("/spaces", value)
    tab.open(site.root, "keys", key="/spaces", tab="history")
    tab.lists(".diff mark", ["␍", "·", "␍", "<BOM>"])
    site.etcd.delete("/spaces")


def test_table_shortens_a_long_key(site: Site, tab: Tab) -> None:
    site.etcd.put(key := "/long/" + "k" * 5000, "v")
    tab.open(site.root, "keys", prefix="/long/")
    tab.lists(".children a", ["k" * 300 + "…"])
    site.etcd.delete(key)


def test_diff_marks_a_change_late_in_a_long_line(site: Site, tab: Tab) -> None:
    for word in ("старый", MARKUP):
        site.etcd.put("/marked", f"{'😀 ' * 2000}{word} end")
    tab.open(site.root, "keys", key="/marked", tab="history")
    tab.lists(".diff mark", ["старый", MARKUP])
    tab.sees(".change", MARKUP)
    has_no_markup(tab)
    site.etcd.delete("/marked")
