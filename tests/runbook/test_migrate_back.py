"""The way back to stock etcd, when a kill or a compaction comes in between."""

import sys

import pytest

from kvorum.client import Client
from kvorum.ops import quota
from kvorum.ops.command_line import is_kvorum
from kvorum.storage.bbolt import is_bolt
from tests.cluster import start_member
from tests.programs import run_program
from tests.robustness.bad_states import subject_of
from tests.runbook.ops_cli import DONE, STATE, kvorum
from tests.runbook.test_migrate_command import back_to, database_of, migrate

KILLED = 9
DYING = f"""
import asyncio, os, sys
from kvorum.cli.kvorum.program import run
from kvorum.client.maintenance import Maintenance
from kvorum.ops import rolling
from kvorum.ops.upgrade.export import Export

moment, export = sys.argv[1], Export.run

def die(first, *_):
    if moment == "after the export":
        export(first)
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
