"""The API of the views Cluster, Space and Backups."""

import asyncio
import json
import re
import shlex
from dataclasses import asdict
from functools import partial
from pathlib import Path
from random import Random

import pytest

from kvorum.client import Client
from kvorum.client.calls.methods import ALARM
from kvorum.console.api.cluster import without_health_checks
from kvorum.mvcc.keyvalue import encode_tombstone
from kvorum.mvcc.revision import row_key
from kvorum.ops.backup.catalog.coverage import read_first_row
from kvorum.ops.backup.catalog.layout import read_catalog
from kvorum.ops.backup.catalog.lineage import witness_of
from kvorum.ops.backup.stores.store import open_store
from kvorum.ops.keys.busy import find_busiest
from kvorum.ops.keys.sizes import Usage
from kvorum.ops.keys.usage_tree import LARGEST_MAX
from kvorum.ops.status.member_reads import read_revision
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.ranges import prefix_range
from kvorum.proto.rpc_pb2 import NOSPACE, AlarmRequest
from kvorum.testing import EtcdCluster
from tests.console.conftest import Site, put_many
from tests.support.cluster import start_cluster
from tests.support.console.running import start_console
from tests.support.ops_cli import kvorum
from tests.support.seeds import seeds
from tests.support.servers import free_port


def test_restore_command_restores_the_chosen_revision(site: Site, tmp_path: Path) -> None:
    assert site.root.post("restore-command", point=str(site.gap)).error == (400, "invalid")
    latest = [site.root.call("restore-command", point=point) for point in ("", "latest")]
    assert latest[0] == latest[1]
    time = site.root.call("backups")["backups"][0]["time"]
    for point in (str(site.gap - 1), time, f"--to-revision={site.gap - 1}", f"--to-time={time}"):
        words = shlex.split(site.root.call("restore-command", point=point)["command"])
        done = kvorum(*words[1:], f"--data-dir={tmp_path / 'new'}", "--dry-run", "--output=json")
        assert json.loads(done.stdout)["revision"] == site.gap - 1


def test_first_row_of_a_revision_is_the_stored_one_unless_compacted(site: Site) -> None:
    backups = read_catalog(open_store(site.root.call("backups")["store"])).backups
    for backup, is_compacted in zip(backups, (True, False), strict=True):
        row = site.etcd.call(partial(read_first_row, revision=backup.revision))
        witness = None if is_compacted else backup.witnesses[row_key(backup.revision).hex()]
        assert (row and witness_of(row, backup.file)) == witness
    assert site.root.call("backups", coverage=True)["coverage"]["is_confirmed"]
    put_many(site, [b"/row/1", b"/row/2"])
    revision = site.etcd.call(lambda client: client.kv.delete(b"/row/1", b"/row/3")).header.revision
    assert site.etcd.call(partial(read_first_row, revision=revision)) == encode_tombstone(b"/row/1")


def test_usage_and_history_of_each_prefix_equal_the_model(site: Site) -> None:
    for seed in seeds(1):
        random, root = Random(seed), f"/usage/{seed}/"
        current: dict[str, int] = {}
        old: list[tuple[str, int]] = []
        for _ in range(40):
            key = root + "".join(random.choices("ab/", k=3))
            if key in current:
                old.append((key, current.pop(key)))
            if random.random() < 0.3:
                site.etcd.delete(key)
            else:
                site.etcd.put(key, value := "v" * random.randrange(100))
                current[key] = len(key + value)
        reports = [site.root.call("space", prefix=root, history=True)]
        site.etcd.delete_prefix(root)  # what follows is not read from the cluster
        named = {"reuse": True, "measurement": reports[0]["measurement"]}
        for report in reports:
            prefix = report["trail"][-1]["prefix"]
            sizes = sorted(size for key, size in current.items() if key.startswith(prefix))
            revisions = [size for key, size in old if key.startswith(prefix)]
            expected = asdict(Usage(len(sizes), sum(sizes), len(revisions), sum(revisions)))
            rows = report["prefixes"]
            assert {name: sum(row[name] for row in rows) for name in expected} == expected
            assert [current[key["key"]] for key in report["largest"]] == sizes[::-1][:LARGEST_MAX]
            below = [row["prefix"] for row in rows if row["name"]]
            reports += [site.root.call("space", prefix=one, **named) for one in below]
        assert len(reports) > 2


def test_kubernetes_grouping_names_resources_under_any_prefix(site: Site) -> None:
    paths = "minions/a services/specs/a/b example.com/crons/a/b namespaces/kube-system ranges/a"
    put_many(site, [f"/custom/{path}".encode() for path in paths.split()])
    rows = site.root.call("space", prefix="/custom/", by="kubernetes")["prefixes"]
    assert {row["name"]: row["prefix"].removeprefix("/custom/") for row in rows} == {
        "nodes": "minions/",
        "services": "services/specs/",
        "crons.example.com": "example.com/crons/",
        "namespaces": "namespaces/",
        "ranges": "ranges/",
    }
    site.etcd.delete_prefix("/custom/")


def test_members_that_only_the_console_cannot_reach_are_no_loss_of_quorum() -> None:
    def unreachable(index: int, _: str) -> list[str]:
        return [f"--advertise-client-urls=http://127.0.0.1:{free_port()}"] if index else []

    with (
        start_cluster(["stock3.6"] * 2, flags_of=unreachable) as cluster,
        start_console(f"--endpoints={cluster.endpoints[0]}") as console,
    ):
        status = console.call("status")
    assert (status["has_quorum"], status["alarms"], bool(status["leader"])) == (True, [], True)
    assert status["problems"] == ["m2 cannot be checked from here: connection refused"]


def test_console_follows_the_permissions_and_the_deletion_of_its_user(tmp_path: Path) -> None:
    async def add_bob(client: Client) -> None:
        await client.auth.user_add("bob", "password")
        await client.auth.role_add("bob")
        await client.auth.user_grant_role("bob", "bob")
        for kind, prefix in ((Permission.READ, b"/a/"), (Permission.READWRITE, b"/b/")):
            await client.auth.role_grant_permission("bob", kind, *prefix_range(prefix))

    with EtcdCluster(tmp_path, auth=True) as cluster, cluster.client() as etcd:
        etcd.call(add_bob)
        for key in ("/a/1", "/b/1", "/c/1"):
            etcd.put(key, "v")
        with start_console(f"--endpoints={cluster.endpoint}", "--user=bob:password") as bob:
            assert bob.call("access", key="/a/1") == {"can_read": True, "can_write": False}
            assert bob.call("access", prefix="/b/") == {"can_read": True, "can_write": True}
            assert bob.call("access", prefix="/") == {"can_read": False, "can_write": False}
            everything = bob.call("space", reuse=True)
            assert (everything["usage"]["keys"], everything["is_partial"]) == (2, True)
            assert not bob.call("space", prefix="/a/", reuse=True)["is_partial"]

            keys = prefix_range(b"/a/")
            etcd.call(lambda client: client.auth.role_revoke_permission("bob", *keys))
            assert bob.post("space", prefix="/a/", reuse=True).error == (403, "denied")
            assert bob.call("space", reuse=True)["usage"]["keys"] == 1

            etcd.call(lambda client: client.auth.user_delete("bob"))
            for name in ("status", "children"):
                assert bob.post(name).error == (403, "credentials")


def test_advised_commands_address_the_consoles_cluster(site: Site) -> None:
    member_id = site.etcd.call(lambda client: client.maintenance.status()).header.member_id

    def alarm(action: int) -> None:
        request = AlarmRequest(action=action, memberID=member_id, alarm=NOSPACE)
        site.etcd.call(lambda client: client.transport.unary(ALARM, request, timeout_s=60))

    alarm(AlarmRequest.ACTIVATE)
    try:
        advice = " ".join(one["remediation"] for one in site.root.call("doctor")["findings"])
    finally:
        alarm(AlarmRequest.DEACTIVATE)
    commands = re.findall(r"`(kvorum (?:defrag|keys)[^`]*)`", advice)
    assert commands
    assert all(site.flags[0] in shlex.split(command) for command in commands)


@pytest.mark.extended
def test_sample_lists_no_prefix_for_the_checks_of_health(site: Site) -> None:
    async def sample(client: Client) -> list[bytes]:
        sampling = asyncio.create_task(find_busiest(client, b"", 0.3))
        while not sampling.done():
            await read_revision(client, client.endpoints[0])
            await client.kv.put(b"/sampled/key", b"")
        return [one.name for one in without_health_checks(await sampling)]

    assert site.etcd.call(sample) == [b"/sampled/"]
