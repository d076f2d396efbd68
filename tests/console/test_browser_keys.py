"""The Keys view in Chromium, on stock etcd and on Kvorum."""

from __future__ import annotations

import re
from collections.abc import Callable

from tests.console.conftest import MARKUP, PASSWORD, SECRET_KEY, Site, put_many
from tests.console.tab import Tab, audit, expect, shared_tab, tab

__all__ = ["audit", "shared_tab", "tab"]  # fixtures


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
