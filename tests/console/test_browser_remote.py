"""The page with a second cluster, a tunnel or a reverse proxy, and in a hidden tab."""

import re
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from kvorum import Etcd
from tests.console.tab import Tab, expect, shared_tab, tab
from tests.support.cluster import start_cluster, start_member
from tests.support.console.running import Console, start_console
from tests.support.console.tunnel import Tunnel
from tests.support.programs import run_program, start_program
from tests.support.servers import Server, free_port, start_server
from tests.support.stock import require_stock_36
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended

__all__ = ["shared_tab", "tab"]  # fixtures

NGINX = """daemon off; master_process off; pid nginx.pid; events {}
http {
  access_log off;
  server { listen 127.0.0.1:%d; location / { proxy_pass %s; } }
  server { listen 127.0.0.1:%d; location / { proxy_pass %s; proxy_set_header Host $http_host; } }
}"""


@pytest.fixture(scope="module")
def staging() -> Iterator[Server]:
    with start_member("stock3.6") as member:
        put(member, "of staging")
        yield member


@pytest.fixture(scope="module")
def production() -> Iterator[Server]:
    with start_member("stock3.6") as member:
        put(member, "of production")
        yield member


def put(member: Server, value: str, key: str = "/app/key") -> None:
    with Etcd([member.target], timeout_s=60) as etcd:
        etcd.put(key, value)


def hide_client_url(*_: object) -> list[str]:
    return [f"--advertise-client-urls=http://127.0.0.1:{free_port()}"]


def begin_deletion(tab: Tab, console: Console) -> None:
    tab.open(console, "keys", prefix="/app/")
    tab.sees(".preview", "of staging")
    tab.click("Delete prefix")
    tab.sees("dialog", "Delete 1 key")


def test_old_tab_cannot_use_the_next_console_on_its_port(
    tab: Tab, staging: Server, production: Server
) -> None:
    flags = f"--listen=127.0.0.1:{free_port()}", "--allow-writes"
    with start_console(f"--endpoints={staging.target}", *flags) as console:
        begin_deletion(tab, console)
    with start_console(f"--endpoints={production.target}", *flags) as console:
        with tab.page.expect_popup() as opened:
            tab.page.evaluate("url => void open(url)", console.url)
        Tab(opened.value).sees("#health", "Healthy")
        opened.value.close()
        tab.click("Delete 1 key")
        tab.sees("dialog .alert", "The token is missing or outdated")
        tab.sees("header", staging.target)
        expect(tab.page).to_have_title(f"{staging.target} · Keys · Kvorum console")
        tab.page.evaluate("url => { location = url }", console.url)
        tab.sees("header", production.target)
        tab.open(console, "keys", prefix="/app/")
        tab.sees(".preview", "of production")


def test_page_accepts_another_cluster_at_its_endpoint_only_by_a_reload(
    tab: Tab, staging: Server, production: Server
) -> None:
    with (
        closing(Tunnel(staging.client_port)) as tunnel,
        start_console(f"--endpoints={tunnel.target}", "--allow-writes") as console,
    ):
        begin_deletion(tab, console)
        tunnel.lead_to(production.client_port)
        tab.click("Delete 1 key")
        tab.sees("dialog .alert", "Another cluster, or another history")
        tab.set_hidden(False)  # which polls at once
        tab.sees("#outdated", "now leads to another cluster")
        tab.page.reload()
        tab.sees(".preview", "of production")


def test_members_behind_a_tunnel_are_not_checked_and_a_dead_one_is_red(tab: Tab) -> None:
    with start_cluster(["stock3.6"] * 3, flags_of=hide_client_url) as cluster:
        cluster.move_leader(0)
        with start_console(f"--endpoints={cluster.targets[0]}") as console:
            tab.open(console, "cluster")
            tab.sees("#health.neutral", "Quorum; 2 not checked")
            tab.lists('td[data-label="Role"]', ["leader", "not checked", "not checked"])
            tab.sees(".summary", "1 healthy, 2 not checked")
            expect(tab.page.locator(".alert:visible")).to_have_count(0)
        cluster.kill(2)
        with start_console(f"--endpoints={','.join(cluster.targets[:2])}") as console:
            tab.open(console, "cluster")
            tab.sees(".badge.problem", "unreachable")
            tab.sees(".alert", "The cluster needs attention")


def test_learner_behind_a_tunnel_is_not_checked_unless_the_voters_are_reachable(tab: Tab) -> None:
    flags = ["--strict-reconfig-check=false"]
    with start_cluster(["stock3.6"] * 2, flags=flags, flags_of=hide_client_url) as cluster:
        cluster.move_leader(0)
        learner = cluster.add_server("stock3.6", flags=hide_client_url(), state="existing")
        with Etcd(cluster.targets[:1], timeout_s=60) as etcd:
            urls = [cluster.advertised[learner]]
            etcd.call(lambda client: client.cluster.member_add(urls, learner=True))
        cluster.start(learner)
        cluster.wait_log(learner, "ready to serve client requests")
        with start_console(f"--endpoints={cluster.targets[0]}") as console:
            assert len(console.call("status")["not_checked"]) == 2
            tab.open(console, "cluster")
            tab.sees("#health.neutral", "Quorum; 2 not checked")
            tab.sees(".summary", "1 healthy, 1 not checked")
            expect(tab.page.locator(".alert:visible, .badge.problem")).to_have_count(0)
        cluster.kill(learner)
        with start_console(f"--endpoints={','.join(cluster.targets[:2])}") as console:
            tab.open(console, "cluster")
            tab.sees(".alert", "m3 is unreachable")


def test_live_pauses_while_hidden_and_says_what_it_has_missed(tab: Tab, staging: Server) -> None:
    def hide() -> None:
        with tab.page.expect_event("requestfailed", lambda one: one.url.endswith("/tail")):
            tab.set_hidden(True)

    with (
        Etcd([staging.target], timeout_s=60) as etcd,
        start_console(f"--endpoints={staging.target}") as console,
    ):
        tab.open(console, "keys", prefix="/live/", tab="live")
        tab.sees(".pane", "Waiting for changes")
        hide()
        etcd.put("/live/a", "while hidden")
        tab.set_hidden(False)
        tab.sees(".events tr", re.compile("^earlier.*while hidden"))
        hide()
        etcd.put("/live/a", "compacted")
        revision = etcd.call(lambda client: client.kv.put(b"/live/a", b"")).header.revision
        etcd.call(lambda client: client.kv.compact(revision))
        tab.set_hidden(False)
        tab.sees(".note", f"Changes up to revision {revision} may be missing")
        etcd.put("/live/a", "seen")
        tab.sees(".events tr", re.compile(r"^\d\d:.*seen"))


def test_reverse_proxy_is_explained_or_passes_live_changes(
    tab: Tab, staging: Server, tmp_path: Path
) -> None:
    rewriting, plain, config = free_port(), free_port(), tmp_path / "nginx.conf"

    def is_listening() -> bool:
        with socket.socket() as probe:
            return not probe.connect_ex(("127.0.0.1", plain))

    with start_console(f"--endpoints={staging.target}") as console:
        config.write_text(NGINX % (rewriting, console.origin, plain, console.origin))
        with start_program(
            "/usr/sbin/nginx", "-e", "stderr", "-p", str(tmp_path), "-c", str(config)
        ):
            wait_until(is_listening, "nginx listens")
            tab.open(
                Console(f"http://127.0.0.1:{plain}/#token={console.token}"), "keys", tab="live"
            )
            tab.sees(".pane", "Waiting for changes")
            tab.page.goto(f"http://127.0.0.1:{rewriting}/#token={console.token}")
            tab.sees(".alert", "Behind a reverse proxy")
            expect(tab.page.locator(".alert")).to_have_css("opacity", "1")


def test_revisions_beyond_a_double_stay_exact(tab: Tab, staging: Server, tmp_path: Path) -> None:
    stock, snapshot, data = require_stock_36(), str(tmp_path / "snapshot"), tmp_path / "data"
    bump = f"--bump-revision={2**60}", "--mark-compacted", f"--data-dir={data}"
    for name, *words in (
        ("etcdctl", "snapshot", "save", snapshot, f"--endpoints={staging.target}"),
        ("etcdutl", "snapshot", "restore", snapshot, *bump),
    ):
        assert run_program(str(stock / name), *words).returncode == 0
    with (
        start_server(str(stock.etcd), data_dir=data) as member,
        start_console(f"--endpoints={member.target}", "--allow-writes") as console,
    ):
        tab.open(console, "keys", key="/app/key")
        for value in ("first", "second"):
            put(member, value)
            tab.sees(".value", value)
        tab.click("Edit")
        tab.type("Value", "third")
        tab.click("Save")
        tab.sees(".value", "third")
        revision = console.call("value", key="/app/key")["mod_revision"]
        tab.click("History", "link")
        tab.lists(".versions td:has(.ok)", [f"{revision} current"])
        tab.lists(".removed, .added", ["second", "third"])
        tab.click("Value", "link")
        tab.click("Delete")
        tab.click("Delete 1 key")
        tab.sees(".undo", f"--revision={revision + 1} ")


def test_login_without_a_quorum_is_not_called_unreachable(tab: Tab) -> None:
    with start_cluster(
        ["stock3.6"] * 2, flags=["--bcrypt-cost=4", "--auth-token-ttl=1", "--log-level=debug"]
    ) as cluster:
        with Etcd(cluster.endpoints, timeout_s=60) as etcd:
            etcd.call(lambda client: client.auth.user_add("root", "password"))
            etcd.call(lambda client: client.auth.user_grant_role("root", "root"))
            etcd.call(lambda client: client.auth.enable())
        flags = f"--endpoints={cluster.targets[0]}", "--user=root:password", "--command-timeout=2s"
        with start_console(*flags) as console:
            cluster.kill(1)
            cluster.members[0].wait_log("deleted a simple token")
            tab.open(console, "cluster")
            tab.sees("#health", "No quorum, or slow")
            tab.sees(".alert", "The header shows the cluster's health")
