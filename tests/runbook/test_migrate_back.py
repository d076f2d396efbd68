"""The way back to stock etcd, when a kill or a compaction comes in between."""

import sys
from contextlib import closing

import pytest

from kvorum.client import Client
from kvorum.ops import quota
from kvorum.ops.command_line import is_kvorum
from kvorum.ops.upgrade.export import Export
from kvorum.ops.upgrade.process_lookup import Directories
from kvorum.proto.versions import parse_version
from kvorum.storage.bbolt import is_bolt
from tests.runbook.test_migrate_command import back_to, database_of, migrate
from tests.support.cluster import Cluster, command_of, start_member
from tests.support.commands import output_of
from tests.support.ops_cli import DONE, STATE, kvorum
from tests.support.programs import run_program
from tests.support.robustness.bad_states import subject_of

KILLED = 9
DYING = f"""
import asyncio, os, sys
from kvorum.cli.kvorum.program import run
from kvorum.client.maintenance import Maintenance
from kvorum.ops import rolling
from kvorum.ops.upgrade.export import Export

moment, export = sys.argv[1], Export.run

def die(*args):
    if moment == "after the export":
        export(*args)
    os._exit({KILLED})

if moment == "in the read":
    rolling.with_keys = die
else:  # the member stops without an export, as if it were killed
    Maintenance.export_on_shutdown = lambda *_: asyncio.sleep(0)
    Export.run = die
sys.exit(run(sys.argv[2:]))
"""


def die_on_the_way_back(cluster, moment):
    words = migrate(cluster, *back_to("3.6"))
    done = run_program(sys.executable, "-c", DYING, moment, *words, env=STATE)
    assert done.returncode == KILLED, done.stderr


@pytest.mark.extended
@pytest.mark.parametrize("moment", ["before the export", "after the export"])
def test_resumed_way_back_starts_stock_without_another_import(moment):
    with subject_of(["kvorum3.6"]) as subject:
        die_on_the_way_back(subject.cluster, moment)
        done = kvorum(*migrate(subject.cluster, *back_to("3.6")))
        assert (done.returncode, "restarting it" in done.stderr) == (DONE, False), done.stderr
        assert not is_kvorum(subject.process(0).args())
        assert subject.flaw() == ""


@pytest.mark.extended
def test_run_that_ends_before_the_restart_leaves_no_export_pending():
    with subject_of(["kvorum3.6"]) as subject:
        die_on_the_way_back(subject.cluster, "in the read")
        subject.cluster.stop(0)
        assert not is_bolt(database_of(subject.cluster.members[0]))


@pytest.mark.parametrize("stock", ["stock3.5", "stock3.6", "stock3.7"])
def test_killed_member_is_exported_while_the_cluster_version_lags(stock, tmp_path):
    version, unflushed = stock.removeprefix("stock"), "--backend-batch-interval=1h"
    with closing(Cluster(tmp_path, [])) as cluster:
        for kind in (f"kvorum{version}", stock, stock):
            cluster.add_server(kind)
        cluster.start(0, 1)  # the cluster version stays 3.0 until the third has started
        cluster.wait_healthy(0, 1)
        cluster.wait_version(0, "3.0")
        member, own = cluster.members[0], f"--endpoints={cluster.targets[0]}"
        cluster.stop(0)
        member.extra_flags.append(unflushed)
        cluster.restart(0)
        output_of(f"--endpoints={cluster.targets[1]}", "auth", "status")  # an entry of 3.5
        output_of(own, "put", "key", "value")
        cluster.kill(0)

        directories = Directories(member.data_dir, member.data_dir / "member" / "wal")
        Export(directories, "").run(parse_version(version))

        member.command = command_of(stock)[0]
        for flag in (unflushed, f"--emulated-version={version}"):
            member.extra_flags.remove(flag)
        cluster.start(0, 2)
        cluster.wait_healthy()
        cluster.wait_version_everywhere(version)
        cluster.wait_equal_hashes()
        assert output_of(own, "get", "key").split() == ["key", "value"]


@pytest.mark.parametrize("overtaken", ["read", "changes"])
async def test_estimate_of_the_export_outlasts_a_compaction(overtaken, monkeypatch):
    stream = getattr(quota, overtaken)

    async def after_a_compaction(*args, **options):
        monkeypatch.undo()
        await client.kv.compact(4)
        async for item in stream(*args, **options):
            yield item

    with start_member("kvorum3.6") as server:
        async with Client([server.client_url]) as client:
            for key in (b"a", b"a", b"a", b"a", b"b"):
                await client.kv.put(key, bytes(10_000))
            await client.kv.delete(b"b")
            assert await quota._estimate_size(client) // 1000 == 50
            monkeypatch.setattr(quota, overtaken, after_a_compaction)
            assert await quota._estimate_size(client) // 1000 == 30
