"""A Chromium tab. Its fixtures are per module: Playwright occupies the thread's event loop."""

import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from tests.support.console.running import CHROMIUM_FLAGS, Console

playwright = pytest.importorskip("playwright.sync_api", reason="run `make interop`")
axe = pytest.importorskip("axe_playwright_python.sync_playwright", reason="run `make interop`")
expect = playwright.expect

DEADLINE_MS = 60_000
DISMISS_UNDOS = "document.querySelectorAll('.undo .bar > :last-child').forEach((b) => b.click())"
CHROMIUM = Path(__file__).with_name("chromium.py")


class Tab:
    """A browser tab, with short names for what a user does."""

    def __init__(self, page: Any) -> None:
        self.page, self.origin = page, ""
        self.problems: list[str] = []
        page.set_default_timeout(DEADLINE_MS)
        page.on("pageerror", lambda error: self.problems.append(str(error)))
        page.on("dialog", lambda dialog: self.problems.append(dialog.message))
        page.on("console", self._on_message)
        page.on("requestfailed", lambda request: print(request.url, request.failure))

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

    def set_hidden(self, is_hidden: bool) -> None:
        self.page.evaluate(
            """(value) => {
                Object.defineProperty(document, "hidden", {value, configurable: true});
                document.dispatchEvent(new Event("visibilitychange"));
            }""",
            is_hidden,
        )

    def fits_a_phone(self, *selectors: str) -> None:
        """At 390 pixels nothing scrolls sideways, and these elements are within the screen."""
        wide = self.page.viewport_size
        self.page.set_viewport_size({"width": 390, "height": 700})
        self.page.wait_for_function(
            """selectors => document.querySelector("header").offsetHeight < 100 &&
                [...document.querySelectorAll("html, .scroll")]
                    .every((one) => one.scrollWidth <= one.clientWidth) &&
                selectors.every((selector) => {
                    const box = document.querySelector(selector).getBoundingClientRect();
                    return box.width > 0 && box.left >= 0 && box.right <= innerWidth;
                })""",
            arg=["#cluster-id", "#health", "#theme", *selectors],
        )
        self.page.set_viewport_size(wide)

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
    if shutil.which("chromium") is None:
        pytest.skip("no Chromium: install Debian's chromium")
    expect.set_options(timeout=DEADLINE_MS)
    with playwright.sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=CHROMIUM, args=CHROMIUM_FLAGS)
        yield Tab(browser.new_page(viewport={"width": 1100, "height": 700}))
        browser.close()


@pytest.fixture
def tab(shared_tab: Tab) -> Iterator[Tab]:
    yield shared_tab
    shared_tab.page.keyboard.press("Escape")
    shared_tab.page.evaluate(DISMISS_UNDOS)
    shared_tab.page.evaluate("location.hash = 'backups'")  # which has no tree
    problems, shared_tab.problems[:] = list(shared_tab.problems), []
    assert not problems


@pytest.fixture
def audit(tab: Tab, request: pytest.FixtureRequest) -> Callable[[], None]:
    """Run axe: in the light theme on one cluster, and in the dark one on the other."""
    scheme = "light" if request.node.callspec.params["site"] == "stock" else "dark"
    return lambda: tab.is_accessible(scheme)
