"""Stock etcd and its tools work on whatever a killed member has left, and Kvorum on stock's."""

import asyncio
import json
import shutil
from itertools import pairwise
from pathlib import Path

import pytest

from tests.support.cluster import command_of, start_member
from tests.support.interop.adoption import run_as, state_of, write
from tests.support.interop.turns import loaded_cluster, take_turn
from tests.support.params import extended
from tests.support.programs import run_program
from tests.support.servers import start_server
from tests.support.stock import require_bbolt, require_stock
from tests.support.waiting import wait_until

VERSIONS = ("3.4", "3.5", "3.6", "3.7")
DOWNGRADED = "the cluster has been downgraded"


def test_stock_starts_on_the_directory_of_a_killed_member_and_back() -> None:
    with loaded_cluster(["kvorum3.6"]) as (cluster, load):
        take_turn(cluster, load, "stock3.6")
        take_turn(cluster, load, "kvorum3.6")


@pytest.mark.extended
@pytest.mark.parametrize(("size", "rounds"), [(1, 3), (3, 1)])
@pytest.mark.parametrize("order", [("kvorum", "stock"), ("stock", "kvorum")], ids="-".join)
@pytest.mark.parametrize("version", VERSIONS)
def test_turns_keep_every_acknowledged_change(
    version: str, order: tuple[str, str], size: int, rounds: int
) -> None:
    founder, other = (name + version for name in order)
    with loaded_cluster([founder] * size) as (cluster, load):
        for kind in (other, founder) * rounds:
            take_turn(cluster, load, kind)


@pytest.mark.extended
@pytest.mark.parametrize("version", VERSIONS)
def test_turns_with_a_kill_while_the_scrub_adds_checksums(version: str) -> None:
    def unchecked() -> float:
        return member.metric("kvorum_db_leaves_without_checksums")

    with loaded_cluster([f"stock{version}"]) as (cluster, load):
        (member,) = cluster.members

        async def fill() -> None:
            async with load.client() as client:
                for number in range(400):
                    await client.kv.put(b"filler/%d" % number, bytes(number * 37 % 9000))

        asyncio.run(fill())
        take_turn(cluster, load, f"kvorum{version}")
        most = unchecked()
        wait_until(lambda: unchecked() < 0.8 * most)
        take_turn(cluster, load, f"stock{version}")
        take_turn(cluster, load, f"kvorum{version}")
        wait_until(lambda: member.metric("kvorum_db_last_scrub_timestamp_seconds"))
        wait_until(lambda: not unchecked())
        assert not member.metric("kvorum_db_damaged")
        take_turn(cluster, load, f"stock{version}")


@pytest.mark.extended
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize(("older", "newer"), list(pairwise(VERSIONS)))
def test_turns_after_a_downgrade_and_an_upgrade(older: str, newer: str, size: int) -> None:
    async def enable_downgrade() -> None:
        async with load.client() as client:
            await client.maintenance.downgrade_enable(older)

    def have_snapshots_of_3_4() -> bool:
        newest = (max(one.data_dir.glob("member/snap/*.snap")) for one in cluster.members)
        return all(b'"3.4.0"' in path.read_bytes() for path in newest)

    with loaded_cluster([f"kvorum{newer}"] * size) as (cluster, load):
        with load:
            load.wait_rounds(10)
        load.check()
        asyncio.run(enable_downgrade())
        for index in range(size):
            cluster.wait_log(index, "The server is ready to downgrade")
        if older == "3.4":  # stock 3.4 knows no downgrade
            take_turn(cluster, load, "kvorum3.4")
            cluster.wait_version_everywhere(older)
            wait_until(have_snapshots_of_3_4)  # a clean stop waits for them, but a kill does not
        take_turn(cluster, load, f"stock{older}")
        take_turn(cluster, load, f"kvorum{older}")
        wait_until(lambda: any(DOWNGRADED in member.log_text() for member in cluster.members))
        take_turn(cluster, load, f"stock{older}")
        take_turn(cluster, load, f"kvorum{newer}")
        cluster.wait_version_everywhere(newer)
        take_turn(cluster, load, f"stock{newer}")


@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.parametrize(
    ("newer", "older"),
    [
        ("kvorum3.5", "kvorum3.4"),
        ("kvorum3.6", "kvorum3.5"),
        ("kvorum3.6", "stock3.5"),
        ("kvorum3.7", "stock3.6"),
    ],
)
def test_older_etcd_starts_after_a_kill_as_soon_as_the_downgrade_is_ready(
    newer: str, older: str, is_interrupted: bool
) -> None:
    async def enable_downgrade() -> None:
        async with load.client() as client:
            await client.maintenance.defragment(member.target)  # commits the cluster version
            await client.maintenance.downgrade_enable(older[-3:])

    # With rare commits, the kill precedes any commit that the message has not waited for.
    with loaded_cluster([newer], "--backend-batch-interval=1s") as (cluster, load):
        member = cluster.members[0]
        with load:
            load.wait_rounds()
        load.check()
        asyncio.run(enable_downgrade())
        if is_interrupted:
            cluster.wait_log(0, "preparing the data directory for the downgrade")
            cluster.stop(0)
            cluster.restart(0)
        cluster.wait_log(0, "The server is ready to downgrade")
        cluster.kill(0)
        member.command, member.extra_flags = command_of(older)
        cluster.kinds[0] = older
        cluster.restart(0)
        load.check()


@pytest.mark.parametrize("version", [extended("3.5"), "3.6", extended("3.7")])
def test_stock_tools_work_on_the_file_of_a_killed_member(version: str, tmp_path: Path) -> None:
    def output_of(*words: str | Path) -> str:
        return run_program(*words, check=True).stdout

    etcdutl, copy = require_stock(version).etcdutl, tmp_path / "copy.db"
    with start_member(f"kvorum{version}") as server:
        write(server, "key", 200)
        etcdctl = require_stock(version).etcdctl, f"--endpoints={server.target}"
        if version == "3.6":  # its hashkv panics on a key with a lease, also in stock's own file
            for lease in state_of(server).leases:
                output_of(*etcdctl, "lease", "revoke", f"{lease:x}")
        before, database = state_of(server), server.data_dir / "member/snap/db"
        output_of(*etcdctl, "snapshot", "save", tmp_path / "snapshot.db")  # commits all writes
        server.kill9()
        shutil.copy(database, copy)
        # etcd-backup-restore deletes a data directory unless this passes.
        output_of(require_bbolt() / "bbolt", "check", database)
        if version != "3.5":
            hashed = json.loads(
                output_of(etcdutl, "hashkv", shutil.copy(copy, tmp_path / "hashed"), "-wjson")
            )
            assert (hashed["hash"], hashed["compactRevision"]) == before.hash_kv
        output_of(etcdutl, "defrag", f"--data-dir={server.data_dir}")
        run_as(server, "kvorum", f"--emulated-version={version}")
        assert state_of(server) == before
    restored = tmp_path / "restored"
    output_of(etcdutl, "snapshot", "restore", copy, f"--data-dir={restored}", "--skip-hash-check")
    with start_server(str(require_stock(version).etcd), data_dir=restored) as server:
        after = state_of(server)
        assert (after.keys, after.leases) == (before.keys, before.leases)
