"""What the console asks of a member: an old and full one, a busy one, and the wrong one."""

import asyncio
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from time import monotonic
from typing import Any

import pytest

from kvorum import Etcd
from kvorum.client import Client
from kvorum.console.observer import PAUSE_S
from kvorum.errors import NoSpaceError
from kvorum.ops.keys.replay_cost import BYTES_MAX
from kvorum.ops.status import cluster_status
from tests.console.conftest import Site
from tests.support.cluster import start_cluster, start_member
from tests.support.console.running import start_console
from tests.support.console.tunnel import Tunnel

SLEEPY = """
from itertools import count
from kvorum.cli.kvorum import main
from kvorum.console.api import keys
keys.since_boot_s = count(0, 3600).__next__
raise SystemExit(main())
"""
"""A console whose computer sleeps for an hour during each wait."""
TRANSACTIONS = (
    'grpc_server_started_total{grpc_method="Txn",grpc_service="etcdserverpb.KV",grpc_type="unary"}'
)


def test_every_read_works_on_a_full_old_member_without_a_transaction() -> None:
    with (
        start_member("stock3.5.1", "--quota-backend-bytes=200000") as member,
        Etcd([member.target], timeout_s=60) as etcd,
        start_console(f"--endpoints={member.target}", "--allow-writes") as console,
    ):
        with suppress(NoSpaceError):
            while True:
                etcd.put("/full/key", "v" * 50_000)
        for name in ("children", "table", "search", "space", "usage", "counts", "leases", "doctor"):
            console.call(name, prefix="/full/", depth=1, history=True)
        for name in ("value", "history", "conflict"):
            console.call(name, key="/full/key")
        assert console.call("status")["alarms"] == ["NOSPACE"]
        revision = console.call("delete-preview", prefix="/full/")["revision"]
        assert member.metric(TRANSACTIONS) == 0
        refusal = console.post("delete", prefix="/full/", revision=revision).body.decode()
        assert f"`etcdctl del /full/ --prefix --endpoints={member.target}`" in refusal


def test_request_that_names_a_cluster_reaches_no_other(tmp_path: Path) -> None:
    flags = "--allow-writes", f"--store={tmp_path}"
    with (
        start_member("stock3.6") as first,
        start_member("stock3.6") as second,
        closing(Tunnel(first.client_port)) as tunnel,
        start_console(f"--endpoints={tunnel.target}", *flags) as console,
    ):
        shown = console.call("status")["id"]
        assert console.call("space", cluster=shown)["usage"]["keys"] == 0
        tunnel.lead_to(second.client_port)
        other = console.call("status")["id"]
        revision = console.call("put", key="/a", value="of a script")["revision"]
        seen = {"key": "/a", "revision": revision, "mod_revision": revision, "cluster": shown}
        for name in ("put", "restore", "delete", "value", "table", "tail", "leases", "status"):
            assert console.post(name, **seen).error == (409, "cluster"), name
        assert console.post("backups", coverage=True, cluster=shown).error[1] == "cluster"
        assert console.call("backups", coverage=True)["coverage"]["cluster_id"] == other
        with start_console(f"--endpoints={first.target},{second.target}", "--allow-writes") as both:
            for _ in range(4):
                assert both.post("delete", **seen).error == (409, "cluster")
        assert console.call("value", key="/a", cluster=other)["text"] == "of a script"
        assert console.call("space", cluster=other, reuse=True)["usage"]["keys"] == 1


@pytest.mark.extended
def test_member_that_dies_during_a_poll_is_unreachable_in_its_result(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    read_alarms = cluster_status._read_alarms

    async def kill_and_read(client: Client, view: cluster_status.ClusterView, url: str) -> object:
        await asyncio.to_thread(cluster.kill, 1)
        return await read_alarms(client, view, url)

    with (
        start_cluster(["stock3.6"] * 2) as cluster,
        Etcd(cluster.endpoints[:1], timeout_s=60) as etcd,
    ):
        cluster.move_leader(0)
        monkeypatch.setattr(cluster_status, "_read_alarms", kill_and_read)
        view = etcd.call(cluster_status.fetch_cluster_status)
    assert not view.has_quorum
    assert [member.status is None for member in view.members] == [False, True]


@pytest.mark.extended
def test_resumed_tail_spares_stock_a_long_replay() -> None:
    with (
        start_member("stock3.6") as member,
        Etcd([member.target], timeout_s=60) as etcd,
        start_console(f"--endpoints={member.target}") as console,
    ):
        for _ in range(60):
            etcd.put("/busy", "v" * (BYTES_MAX // 20))
        for may_skip, resume in ((True, [61]), (False, [1])):
            body = json.dumps({"prefix": "/quiet/", "after": [1], "may_skip": may_skip})
            with console.open("/api/tail", body.encode()) as response:
                first = json.loads(response.readline())
            assert (first["has_gap"], first["resume"]) == (may_skip, resume)


@pytest.mark.extended
def test_tail_ends_after_the_computer_has_slept() -> None:
    with (
        start_member("stock3.6") as member,
        start_console(
            f"--endpoints={member.target}", program=[sys.executable, "-c", SLEEPY]
        ) as console,
    ):
        assert console.call("tail")["was_suspended"]


def test_many_pages_share_one_poll() -> None:
    alarms = TRANSACTIONS.replace("Txn", "Alarm").replace("KV", "Maintenance")
    with (
        start_member("stock3.6") as member,
        start_console(f"--endpoints={member.target}") as console,
        ThreadPoolExecutor(10) as pool,
    ):
        assert member.metric(alarms) == 0  # nobody has asked
        begun_s = monotonic()
        list(pool.map(lambda _: console.call("status", latest=True), range(50)))
        assert member.metric(alarms) <= 1 + (monotonic() - begun_s) // PAUSE_S


def test_lease_is_on_one_page_while_earlier_ones_end() -> None:
    ids = [-5, *range(2**62, 2**62 + 110)]
    with (
        start_member("stock3.6") as member,
        Etcd([member.target], timeout_s=60) as etcd,
        start_console(f"--endpoints={member.target}") as console,
    ):
        for one in reversed(ids):
            etcd.call(lambda client: client.leases.grant(600, lease_id=one))  # noqa: B023
        listed, first = [], ""
        while first is not None:
            page = console.call("leases", first=first)
            listed += [int(one["id"], 16) for one in page["leases"]]
            etcd.call(lambda client, last=listed[-1]: client.leases.revoke(last))
            first = page["next"]
    assert listed == ids


def test_space_is_measured_again_after_any_change_unless_a_link_names_it() -> None:
    with (
        start_member("stock3.6") as member,
        Etcd([member.target], timeout_s=60) as etcd,
        start_console(f"--endpoints={member.target}") as console,
    ):
        etcd.put("/a/key", "v")
        first = console.call("space", reuse=True)["measurement"]
        assert console.call("space", reuse=True)["measurement"] == first
        etcd.delete("/a/key")
        etcd.put("/b/key", "v")
        for named, expected in ((first, "/a/"), ("", "/b/"), (first, "/b/")):
            rows = console.call("space", reuse=True, measurement=named)["prefixes"]
            assert [row["prefix"] for row in rows] == [expected]
        first = console.call("space", history=True)["measurement"]
        assert console.call("space", reuse=True)["measurement"] == first
        etcd.call(lambda client: client.kv.compact(4))
        assert console.call("space", reuse=True)["measurement"] != first


@pytest.mark.parametrize("last", ["none", "put", "delete"])
def test_tail_continues_only_in_the_history_of_its_cursor(last: str, site: Site) -> None:
    """The same cursor, with a witness of another history, stands for a restore."""

    def begin(**cursor: Any) -> dict[str, Any]:
        with site.root.open("/api/tail", json.dumps(place | cursor).encode()) as response:
            return json.loads(response.readline())

    place, key = {"prefix": f"/tail-{last}/"}, f"/tail-{last}/key"
    site.etcd.put(key, "old")
    with site.root.open("/api/tail", json.dumps(place).encode()) as response:
        batch = json.loads(response.readline())
        if last != "none":
            site.etcd.put(key, "new") if last == "put" else site.etcd.delete(key)
            batch |= json.loads(response.readline())
    cursor = {name: batch[name] for name in ("ranges", "first_state", "last_change")}
    cursor |= {"after": batch["resume"], "may_skip": True}
    site.etcd.put(key, "later")
    assert not begin(**cursor)["has_gap"]
    other = {
        "first_state": cursor["first_state"] + "0",
        "last_change": cursor["last_change"].replace(key.encode().hex(), b"/other".hex()),
    }
    assert begin(**cursor | other)["has_gap"]
    site.etcd.delete(key)


def test_undo_finds_a_deletion_whose_outcome_was_unknown(site: Site) -> None:
    site.etcd.put("/unknown/a", "")
    since = site.root.call("delete-preview", prefix="/unknown/")["revision"]
    assert site.root.post("undo", prefix="/unknown/", since=since).error == (409, "refused")
    site.etcd.delete_prefix("/unknown/")
    found = site.root.call("undo", prefix="/unknown/", since=since)
    assert (found["count"], f"--revision={since + 1} " in found["commands"][0]) == (1, True)
