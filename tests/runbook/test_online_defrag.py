"""Online defragmentation: what clients, stock's and ours, see of it, and what it leaves.

Promise M3: docs/facts/promises.md, "Maintaining".
"""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from kvorum.storage.bbolt import BoltFile
from tests.runbook.test_compaction_and_quota import status_fields
from tests.support.calls import Calls
from tests.support.commands import CLIENTS, output_of
from tests.support.runbook.writer import Writer
from tests.support.servers import Server, start_server, under_test_is_stock
from tests.support.waiting import wait_until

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
    status = status_fields(server)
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
            with BoltFile.open(server.data_dir / "member" / "snap" / "db") as file:
                assert file.check() == []


def test_concurrent_defrags_and_snapshots_all_succeed_and_lose_no_write(tmp_path: Path) -> None:
    with start_server() as server:
        fill(server)
        at = f"--endpoints={server.target}"
        with Writer([server.target], timeout_s=60) as writer, ThreadPoolExecutor(7) as pool:
            writer.wait_written()
            runs = [pool.submit(output_of, at, "defrag") for _ in range(4)]
            for name in "abc":
                runs.append(pool.submit(output_of, at, "snapshot", "save", str(tmp_path / name)))
            for run in runs:
                run.result()
        assert not writer.failures
        assert not writer.missing(server.target)
        assert not list((server.data_dir / "member" / "snap").glob("db.tmp*"))


def test_defrag_with_feature_gate_reports_not_serving() -> None:
    flags = ("--feature-gates=StopGRPCServiceOnDefrag=true",)
    with start_server(extra_flags=flags) as server, grpc.insecure_channel(server.target) as channel:
        watch = channel.unary_stream(f"{HEALTH}/Watch")(b"")
        assert next(watch) == SERVING
        output_of(f"--endpoints={server.target}", "defrag")
        assert (next(watch), next(watch)) == (NOT_SERVING, SERVING)
        assert channel.unary_unary(f"{HEALTH}/Check")(b"") == SERVING


def test_defrag_without_feature_gate_keeps_serving(server: Server) -> None:
    with ThreadPoolExecutor(1) as pool, grpc.insecure_channel(server.target) as channel:
        watch = channel.unary_stream(f"{HEALTH}/Watch")(b"")
        assert next(watch) == SERVING
        change = pool.submit(next, watch)
        output_of(f"--endpoints={server.target}", "defrag")
        assert not change.done()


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
