"""Online defragmentation: what clients, stock's and ours, see of it, and what it leaves.

Promises M2 and M3: docs/facts/promises.md, "Maintaining".
"""

from __future__ import annotations

import json
import threading
from pathlib import Path

import grpc
import pytest

from kvorum.storage.lmdb_file import LmdbFile
from tests.robustness.calls import Calls
from tests.runbook.commands import CLIENTS, etcdctl, output_of
from tests.runbook.test_compaction_and_quota import NO_SPACE, QUOTA_BYTES, status_fields
from tests.runbook.test_compaction_and_quota import fill as exceed_quota
from tests.runbook.writer import Writer
from tests.servers import Server, start_server, under_test_is_stock
from tests.waiting import wait_until

KEYS = 25
VALUE = b"x" * 40_000
VERSIONS = 6
HEALTH = "/grpc.health.v1.Health"
SERVING, NOT_SERVING = b"\x08\x01", b"\x08\x02"


def fill(server: Server) -> None:
    """Put keys again and again, and compact: most of the database is free then."""
    with Calls(server.target) as calls:
        for version in range(VERSIONS):
            for number in range(KEYS):
                revision = calls.put(b"k/%d" % number, b"%d" % version + VALUE).header.revision
    output_of(f"--endpoints={server.target}", "compact", "--physical", str(revision))


def sizes(server: Server) -> tuple[int, int]:
    told = output_of(f"--endpoints={server.target}", "endpoint", "status", "-w", "json")
    status = json.loads(told)[0]["Status"]
    return status["dbSize"], status["dbSizeInUse"]


def all_keys(server: Server) -> str:
    return output_of(f"--endpoints={server.target}", "get", "", "--prefix", "-w", "fields")


@pytest.mark.parametrize("client", CLIENTS)
def test_M3_online_defrag_shrinks_database(client: str) -> None:
    with start_server() as server:
        fill(server)
        at = f"--endpoints={server.target}"
        before, keys = sizes(server), all_keys(server)
        hashes = output_of(at, "endpoint", "hashkv")
        assert output_of(at, "defrag", client=client) == (
            f"Finished defragmenting etcd member[{server.target}]\n"
        )
        size, in_use = sizes(server)
        assert size < before[0] / 3
        assert size - in_use < 100_000
        assert all_keys(server) == keys
        assert output_of(at, "endpoint", "hashkv") == hashes
        output_of(at, "put", "after", "1")
        server.kill9()
        server.restart()
        assert output_of(at, "get", "after") == "after\n1\n"
        assert output_of(at, "get", "k/7").startswith("k/7\n5x")
        server.stop()
        if not under_test_is_stock():
            with LmdbFile.open(server.data_dir / "member" / "snap" / "db") as file:
                assert file.check() == []


@pytest.mark.parametrize("client", CLIENTS)
def test_M2_nospace_recovery_needs_no_restart(client: str) -> None:
    with start_server(extra_flags=[f"--quota-backend-bytes={QUOTA_BYTES}"]) as server:
        at = f"--endpoints={server.target}"

        def run(*arguments: str) -> str:
            return output_of(at, *arguments, client=client)

        exceed_quota(server)
        assert "alarm:NOSPACE" in run("alarm", "list")
        refused = etcdctl(at, "put", "new", "value", client=client)
        assert (refused.returncode, NO_SPACE in refused.stderr) == (1, True)
        run("del", "--prefix", "big/")
        revision = status_fields(server)["header"]["revision"]
        run("compaction", str(revision), "--physical")
        assert status_fields(server)["dbSize"] >= QUOTA_BYTES
        assert run("defrag") == f"Finished defragmenting etcd member[{server.target}]\n"
        assert status_fields(server)["dbSize"] < QUOTA_BYTES // 2
        assert "alarm:NOSPACE" in run("alarm", "disarm")
        assert run("alarm", "list") == ""
        assert run("put", "new", "value") == "OK\n"
        assert run("get", "new") == "new\nvalue\n"


def test_defrag_loses_no_concurrent_writes() -> None:
    with start_server() as server:
        fill(server)
        with Writer([server.target], timeout_s=60) as writer:
            for _ in range(3):
                writer.wait_written()
                output_of(f"--endpoints={server.target}", "defrag")
        assert not writer.failures
        assert not writer.missing(server.target)
        assert not list((server.data_dir / "member" / "snap").glob("db.tmp*"))


def test_defrag_does_not_break_snapshot_save(tmp_path: Path) -> None:
    with start_server() as server:
        fill(server)
        at = f"--endpoints={server.target}"
        done: list[int] = []

        def save(number: int) -> None:
            saved = etcdctl(at, "snapshot", "save", str(tmp_path / str(number)))
            done.append(saved.returncode)

        threads = [threading.Thread(target=save, args=(number,)) for number in range(3)]
        for thread in threads:
            thread.start()
        for _ in range(3):
            output_of(at, "defrag")
        for thread in threads:
            thread.join()
        assert done == [0, 0, 0]


def test_concurrent_defrags_all_succeed() -> None:
    with start_server() as server:
        fill(server)
        codes: list[int] = []

        def defrag() -> None:
            at = f"--endpoints={server.target}"
            codes.append(etcdctl(at, "defrag", "--command-timeout=50s").returncode)

        threads = [threading.Thread(target=defrag) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert codes == [0, 0, 0, 0]


def test_defrag_with_feature_gate_reports_not_serving() -> None:
    flags = ("--feature-gates=StopGRPCServiceOnDefrag=true",)
    with start_server(extra_flags=flags) as server, grpc.insecure_channel(server.target) as channel:
        told: list[bytes] = []
        watch = channel.unary_stream(f"{HEALTH}/Watch")(b"")
        thread = threading.Thread(target=lambda: _collect(watch, told))
        thread.start()
        wait_until(lambda: told == [SERVING])
        output_of(f"--endpoints={server.target}", "defrag")
        wait_until(lambda: told == [SERVING, NOT_SERVING, SERVING])
        assert channel.unary_unary(f"{HEALTH}/Check")(b"") == SERVING
        watch.cancel()
        thread.join()


def test_defrag_without_feature_gate_keeps_serving() -> None:
    with start_server() as server, grpc.insecure_channel(server.target) as channel:
        told: list[bytes] = []
        watch = channel.unary_stream(f"{HEALTH}/Watch")(b"")
        thread = threading.Thread(target=lambda: _collect(watch, told))
        thread.start()
        wait_until(lambda: told == [SERVING])
        output_of(f"--endpoints={server.target}", "defrag")
        watch.cancel()
        thread.join()
        assert told == [SERVING]


def test_bootstrap_defrag_runs_only_above_threshold() -> None:
    with start_server(extra_flags=("--bootstrap-defrag-threshold-megabytes=1",)) as server:
        fill(server)
        # Free pages are counted when the transaction that freed them is committed.
        wait_until(lambda: sizes(server)[0] - sizes(server)[1] > 2 << 20)
        keys = all_keys(server)
        server.stop()
        server.restart()
        size, in_use = sizes(server)
        assert size - in_use < 1 << 20
        assert (
            all_keys(server).split('"RaftTerm"')[1].split("\n", 1)[1]
            == (keys.split('"RaftTerm"')[1].split("\n", 1)[1])
        )
        server.stop()
        server.restart()
        server.wait_log("Skipping defragmentation")


def _collect(watch: object, told: list[bytes]) -> None:
    try:
        told.extend(watch)  # type: ignore[call-overload]
    except grpc.RpcError:
        return
