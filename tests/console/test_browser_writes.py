"""Each kind of write in Chromium, when a reply is lost or the endpoint leads to a twin."""

import re
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from urllib.parse import urlsplit

import pytest

from tests.console.shell import run_commands
from tests.console.tab import Tab, expect, shared_tab, tab
from tests.console.twins import Twin, start_twin
from tests.support.console.running import Console, start_console
from tests.support.console.tunnel import Tunnel
from tests.support.params import extended
from tests.support.stock import require_stock_36

pytestmark = pytest.mark.extended

__all__ = ["shared_tab", "tab"]  # fixtures


@dataclass(frozen=True)
class Setup:
    """The browser reaches the console through one tunnel, and that `staging` through another."""

    staging: Twin
    production: Twin
    console: Console
    browser_link: Tunnel
    member_link: Tunnel


@pytest.fixture(scope="module", params=["kvorum", extended("stock")])
def setup(request: pytest.FixtureRequest) -> Iterator[Setup]:
    kind = str(require_stock_36().etcd) if request.param == "stock" else "kvorum"
    with (
        start_twin(kind) as staging,
        start_twin(kind) as production,
        closing(Tunnel(staging.server.client_port)) as member_link,
        start_console(f"--endpoints={member_link.target}", "--allow-writes") as console,
        closing(Tunnel(urlsplit(console.url).port or 0)) as browser_link,
    ):
        tunneled = Console(f"http://{browser_link.target}/#token={console.token}")
        yield Setup(staging, production, tunneled, browser_link, member_link)


def create(tab: Tab, console: Console, prefix: str) -> str:
    tab.open(console, "keys", prefix=prefix)
    tab.click("New key")
    tab.type("Key", f"{prefix}new")
    tab.type("Value", "mine")
    return "Create"


def edit(tab: Tab, console: Console, prefix: str) -> str:
    tab.open(console, "keys", key=f"{prefix}a")
    tab.click("Edit")
    tab.type("Value", "mine")
    return "Save"


def restore(tab: Tab, console: Console, prefix: str) -> str:
    tab.open(console, "keys", key=f"{prefix}a", tab="history")
    tab.click("Restore")
    return "Restore"


def delete_key(tab: Tab, console: Console, prefix: str) -> str:
    tab.open(console, "keys", key=f"{prefix}a")
    tab.click("Delete")
    return "Delete 1 key"


def delete_prefix(tab: Tab, console: Console, prefix: str) -> str:
    tab.open(console, "keys", prefix=prefix)
    tab.sees(".pane h2", prefix)
    tab.click("Delete prefix")
    return "Delete 2 keys"


Begin = Callable[[Tab, Console, str], str]
"""Opens a dialog, and returns the name of its button."""
RESULTS: dict[Begin, dict[str, str]] = {
    create: {"a": "second", "b": "other", "new": "mine"},
    edit: {"a": "mine", "b": "other"},
    restore: {"a": "first", "b": "other"},
    delete_key: {"b": "other"},
    delete_prefix: {},
}
each_write = pytest.mark.parametrize("begin", RESULTS)


def fill(twin: Twin, prefix: str) -> dict[str, str]:
    for name, value in (("a", "first"), ("a", "second"), ("b", "other")):
        twin.etcd.put(prefix + name, value)
    return twin.etcd.get_prefix(prefix)


def prepare(tab: Tab, setup: Setup, begin: Begin, prefix: str) -> Callable[[], None]:
    """Open a dialog, and return the click that confirms it."""
    name = begin(tab, setup.console, prefix)
    action = tab.page.locator("dialog").get_by_role("button", name=name, exact=True)
    expect(action).to_be_enabled()
    return action.click


def is_done(tab: Tab, setup: Setup, begin: Begin, prefix: str) -> bool:
    expect(tab.page.locator("dialog")).to_have_count(0)
    wanted = {prefix + name: value for name, value in RESULTS[begin].items()}
    return setup.staging.etcd.get_prefix(prefix) == wanted


@each_write
def test_write_is_refused_in_a_twin_with_the_same_keys_and_works_after_the_return(
    tab: Tab, setup: Setup, begin: Begin
) -> None:
    prefix, staging, production = f"/twin/{begin.__name__}/", setup.staging, setup.production
    while production.revision < staging.revision:
        production.etcd.put("/only-production", "")
    while staging.revision < production.revision:
        staging.etcd.put("/only-staging", "")
    assert fill(staging, prefix) == fill(production, prefix)  # with equal revisions, too
    for twin in (staging, production):
        twin.etcd.put("/name", twin.server.target)
    confirm, revision = prepare(tab, setup, begin, prefix), production.revision
    setup.member_link.lead_to(production.server.client_port)
    try:
        confirm()
        tab.sees("dialog .alert", "now leads to a cluster with another history")
    finally:
        setup.member_link.lead_to(staging.server.client_port)
    assert production.revision == revision
    confirm()
    assert is_done(tab, setup, begin, prefix)


@each_write
@pytest.mark.parametrize(
    ("link", "stays_down"),
    [
        ("browser_link", True),
        ("member_link", False),
        pytest.param("member_link", True, marks=pytest.mark.extended),
    ],
)
def test_write_whose_reply_is_lost_is_told_as_done_or_unknown_and_happens_once(
    tab: Tab, setup: Setup, begin: Begin, link: str, stays_down: bool
) -> None:
    prefix, staging = f"/lost/{begin.__name__}-{link}-{stays_down}/", setup.staging
    before = fill(staging, prefix)
    confirm, revision = prepare(tab, setup, begin, prefix), staging.revision
    tunnel: Tunnel = getattr(setup, link)
    tunnel.lose_reply(lambda: staging.revision > revision, stays_down=stays_down)
    confirm()
    if stays_down:
        try:
            tab.sees("dialog .alert", "The outcome is unknown")
            expect(tab.page.locator("dialog .alert")).not_to_contain_text("othing was")
        finally:
            tunnel.is_down = False
        confirm()
    assert is_done(tab, setup, begin, prefix)
    assert staging.revision == revision + 1
    if begin in {delete_key, delete_prefix}:
        tab.sees(".undo pre", f"--revision={revision + 1} ")
    if begin is delete_prefix:
        run_commands(tab.page.locator(".undo pre").inner_text())
        assert staging.etcd.get_prefix(prefix) == before


def test_undo_stays_until_it_is_dismissed(tab: Tab, setup: Setup) -> None:
    fill(setup.staging, "/undone/")
    prepare(tab, setup, delete_key, "/undone/")()
    tab.sees(".undo pre", "undelete /undone/a ")
    tab.click("History", "link")
    tab.page.reload()
    tab.sees(".versions", "deleted")
    tab.sees(".undo pre", "undelete /undone/a ")
    tab.fits_a_phone(".undo button")
    tab.click("Dismiss")
    tab.page.reload()
    tab.sees(".versions", "deleted")
    tab.lists(".undo", [])


@pytest.mark.parametrize("begin", [create, edit])
def test_repeated_enter_meets_the_conflict_again(tab: Tab, setup: Setup, begin: Begin) -> None:
    prefix, etcd = f"/conflict/{begin.__name__}/", setup.staging.etcd
    key = prefix + ("new" if begin is create else "a")
    fill(setup.staging, prefix)
    prepare(tab, setup, begin, prefix)
    etcd.put(key, "theirs")
    tab.page.locator("dialog input" if begin is create else "dialog .primary").focus()
    for _ in range(2):
        with tab.page.expect_response("**/api/conflict"):
            tab.page.keyboard.press("Enter")
        tab.sees("dialog[aria-busy=false] .removed", "theirs")
    assert etcd.get(key) == "theirs"
    tab.page.get_by_role("button", name=re.compile("^Overwrite revision")).click()
    assert is_done(tab, setup, begin, prefix)
