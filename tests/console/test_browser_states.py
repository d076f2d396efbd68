"""Every view in every state of a cluster: on an open page, after a reload, and in a new tab."""

import re
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from time import monotonic

import pytest

from kvorum import Etcd
from kvorum.client import Client
from kvorum.errors import NoSpaceError
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.ranges import prefix_range
from tests.console.tab import Tab, expect, shared_tab, tab
from tests.support.cluster import start_cluster
from tests.support.console.running import Console, start_console
from tests.support.ops_cli import kvorum

pytestmark = pytest.mark.extended

__all__ = ["shared_tab", "tab"]  # fixtures

VIEWS = {
    "cluster": "cluster",
    "keys": "keys?prefix=/app/",
    "live": "keys?tab=live",
    "space": "space",
    "backups": "backups",
}
WORKING = {
    "cluster": "3 of 3 healthy",
    "keys": "kept",
    "live": "The list begins after revision",
    "space": r"Measured",
    "backups": "Restorable up to",
}


@dataclass(frozen=True)
class State:
    """`views` has what differs from `WORKING`; `loaded` what differs again on a new page."""

    name: str
    enter: Callable[[], object]
    header: str
    views: dict[str, str]
    loaded: dict[str, str] | None = None


def open_view(tab: Tab, console: Console, view: str) -> Tab:
    """Open another tab of the same browser."""
    with tab.page.expect_popup() as opened:
        tab.page.evaluate(
            "url => void open(url, '', 'noopener')", f"{console.origin}/#{VIEWS[view]}"
        )
    return Tab(opened.value)


def shows(tab: Tab, header: str, text: str) -> None:
    tab.sees("#health", re.compile(header))
    tab.sees("body", re.compile(text))
    expect(tab.page.locator("#health.ok")).to_have_count(int(header == "Healthy"))


async def add_users(client: Client) -> None:
    for name in ("root", "app"):
        await client.auth.user_add(name, "pw")
        await client.auth.role_add(name)
        await client.auth.user_grant_role(name, name)
    for prefix in (b"/app/", b"/pub/"):
        await client.auth.role_grant_permission("app", Permission.READ, *prefix_range(prefix))
    await client.auth.enable()


@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
def test_every_view_shows_every_state(tab: Tab, kind: str, tmp_path: Path) -> None:
    with ExitStack() as stack:
        flags = ["--quota-backend-bytes=3000000"]
        cluster = stack.enter_context(start_cluster([kind] * 3, flags=flags))
        etcd = stack.enter_context(Etcd(cluster.endpoints[1:2], timeout_s=60))
        etcd.put("/app/key", "kept")
        flags = [f"--endpoints={cluster.endpoints[0]}", f"--store={tmp_path}"]
        assert kvorum("backup", "--once", *flags).returncode == 0
        console = stack.enter_context(start_console(*flags, "--command-timeout=3s"))
        cluster.move_leader(1)

        def fill() -> None:
            with suppress(NoSpaceError):
                while True:
                    etcd.put("/hot", "v" * 100_000)

        def restart(*indexes: int) -> None:
            for index in indexes:
                cluster.restart(index, wait=False)
            cluster.wait_healthy()

        one_down = {"cluster": "2 of 3 healthy"}
        no_quorum = {"cluster": "1 of 3 reachable", "live": "Reconnecting", "backups": "unknown"}
        no_endpoint = one_down | {"live": "Reconnecting", "keys": "No endpoint of the console"}
        full = {"cluster": "--auto-disalarm.*If the alarm stays", "space": "quota of 3 MB"}
        retry = {"space": "Measured|Try again"}  # a failed measurement waits for the user
        states = [
            State("killed", lambda: cluster.kill(2), "2 of 3", one_down),
            State("back", lambda: restart(2), "Healthy", {}),
            State("hung", lambda: cluster.pause(2), "2 of 3", one_down),
            State("resumed", lambda: cluster.resume(2), "Healthy", {}),
            State(
                "endpoint down",
                lambda: cluster.kill(0),
                "2 of 3",
                no_endpoint,
                {"space": "Measured|No endpoint responds"},
            ),
            State("endpoint back", lambda: restart(0), "Healthy", retry, WORKING),
            State(
                "no quorum",
                lambda: (cluster.kill(1), cluster.kill(2)),
                "No quorum",
                no_quorum,
                {"keys": "The request failed", "space": "Measured|The request failed"},
            ),
            State("quorum", lambda: restart(1, 2), "Healthy", retry, WORKING),
            State("full", fill, "Alarm: NOSPACE", full, {"space": r"file: [\d.]+ MB"}),
        ]
        tab.open(console, "backups")
        tab.set_hidden(True)  # a browser has six connections to the console
        stack.callback(tab.set_hidden, False)
        tabs = {view: open_view(tab, console, view) for view in VIEWS}
        for view, one in tabs.items():
            stack.callback(one.page.close)
            shows(one, "Healthy", WORKING[view])
        for state in states:
            state.enter()
            begun_s = monotonic()
            tabs["cluster"].sees("#health", state.header)
            print(f"{state.name}: shown after {monotonic() - begun_s:.1f} s")
            for view, one in tabs.items():
                shows(one, state.header, (WORKING | state.views)[view])
            texts = WORKING | state.views | (state.loaded or {})
            for view, one in tabs.items():
                one.page.reload()
                fresh = open_view(tab, console, view)
                for page in (one, fresh):
                    shows(page, state.header, texts[view])
                fresh.page.close()
        assert not [problem for one in tabs.values() for problem in one.problems]


@pytest.mark.parametrize("kind", [pytest.param("kvorum", marks=pytest.mark.extended), "stock3.6"])
def test_views_follow_a_revoke_and_a_grant(tab: Tab, kind: str) -> None:
    with ExitStack() as stack:
        cluster = stack.enter_context(start_cluster([kind], flags=["--bcrypt-cost=4"]))
        with Etcd(cluster.endpoints, timeout_s=60) as etcd:
            etcd.call(add_users)
        etcd = stack.enter_context(
            Etcd(cluster.endpoints, user="root", password="pw", timeout_s=60)
        )
        endpoint = f"--endpoints={cluster.endpoints[0]}"
        console = stack.enter_context(start_console(endpoint, "--user=app:pw"))
        tab.open(console, "keys", tab="live")
        tab.sees(".hole", "The list begins")
        etcd.put("/pub/before", "allowed")
        tab.sees(".events", "allowed")
        keys = prefix_range(b"/pub/")
        etcd.call(lambda client: client.auth.role_revoke_permission("app", *keys))
        etcd.put("/pub/after", "forbidden")
        tab.sees(".hole", "permissions have changed")
        etcd.put("/app/key", "kept")
        tab.sees(".events", "kept")
        assert "forbidden" not in tab.page.content()
        fresh = open_view(tab, console, "space")
        stack.callback(fresh.page.close)
        fresh.lists(".named", ["/app/"])
        fresh.open(console, "keys", key="/pub/after")
        fresh.sees(".pane .alert", "Permission denied")
        keys = prefix_range(b"/new/")
        etcd.call(lambda client: client.auth.role_grant_permission("app", Permission.READ, *keys))
        expect(tab.page.locator(".hole")).to_have_count(3)
        etcd.put("/new/key", "granted")
        tab.sees(".events", "granted")


def test_open_pages_notice_that_the_database_fills(tab: Tab) -> None:
    with ExitStack() as stack:
        flags = ["--quota-backend-bytes=5000000"]
        cluster = stack.enter_context(start_cluster(["stock3.6"], flags=flags))
        etcd = stack.enter_context(Etcd(cluster.endpoints, timeout_s=60))
        console = stack.enter_context(start_console(f"--endpoints={cluster.endpoints[0]}"))
        tab.open(console, "cluster")
        tab.sees("summary", "checks passed")
        # Not "no warning": on a busy machine, the disk's latency earns one.
        expect(tab.page.locator("tr:has(.badge.warning)", has_text="quota")).to_have_count(0)
        space = open_view(tab, console, "space")
        stack.callback(space.page.close)
        space.sees(".progress", re.compile(r"^0 keys.*Measured"))
        for number in range(42):
            etcd.put(f"/big/{number}", "v" * 100_000)
        tab.sees("tr:has(.badge.warning)", "quota")
        space.page.reload()
        space.sees(".named", "/big/")
