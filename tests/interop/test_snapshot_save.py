"""`snapshot save`, of stock etcdctl and ours, from stock and Kvorum: files that all can use."""

import asyncio
import os
import signal
import threading
from itertools import chain
from pathlib import Path
from random import Random

import pytest

from kvorum.client import Client
from kvorum.datadir.hashkv import file_hash_kv
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import CompactionRequest
from kvorum.storage.bbolt import BoltFile
from tests.support.calls import Calls
from tests.support.commands import OURS, output_of
from tests.support.interop.backups import run, seen, stock_restore, stock_status
from tests.support.params import extended, stock_versions
from tests.support.programs import start_program
from tests.support.seeds import SEED
from tests.support.servers import Server, processes_with, start_server, workers_of
from tests.support.stock import BinDir, require_stock_35, start_stock_etcd
from tests.support.waiting import wait_until

DEADLINE_S = 60.0
VALUE = b"v" * 3_000


def save_command(url: str, path: Path) -> list[str]:
    return [*OURS, f"--endpoints={url}", "snapshot", "save", str(path)]


def ours(url: str, path: Path) -> None:
    output_of(f"--endpoints={url}", "snapshot", "save", str(path))


async def put_many(url: str, count: int, prefix: bytes = b"k", size: int = 300) -> None:
    async with Client([url]) as client:
        for start in range(0, count, 10):
            await asyncio.gather(
                *(
                    client.kv.put(
                        prefix + b"%05d" % n, b"%d" % n * (size // 5), timeout_s=DEADLINE_S
                    )
                    for n in range(start, min(count, start + 10))
                )
            )


def snapshot_workers(server: Server) -> list[str]:
    return list(workers_of(server.pid, "kvorum.server.workers.snapshot").values())


def test_snapshot_saved_by_stock_etcdctl_restores_on_stock(bin_dir: BinDir, tmp_path: Path) -> None:
    path = tmp_path / "s.db"
    with start_server() as server:
        asyncio.run(put_many(server.client_url, 1_500))
        done = run(bin_dir.etcdctl, f"--endpoints={server.client_url}", "snapshot", "save", path)
        assert done.stdout == f"Snapshot saved at {path}\n"
        before = seen(server.client_url)
        again = tmp_path / "again.db"
        ours(server.client_url, again)
    assert stock_status(path) == stock_status(again)
    stock_restore(bin_dir, path, tmp_path / "restored", "stock", "http://127.0.0.1:1")
    with start_stock_etcd(bin_dir, data_dir=tmp_path / "restored") as member:
        assert seen(member.client_url) == before


def test_snapshot_save_from_stock_matches_stock_etcdctl(bin_dir: BinDir, tmp_path: Path) -> None:
    path, other = tmp_path / "ours.db", tmp_path / "stocks.db"
    with start_stock_etcd(bin_dir) as member:
        asyncio.run(put_many(member.client_url, 400))
        ours(member.client_url, path)
        run(bin_dir.etcdctl, f"--endpoints={member.client_url}", "snapshot", "save", other)
    assert stock_status(path) == stock_status(other)
    assert path.stat().st_size == other.stat().st_size


def overwrite(url: str, seed: int) -> None:
    """Put values of about half a page and more, and compact the old ones away."""
    rng = Random(seed)
    with Calls(url.removeprefix("http://")) as calls:
        for _ in range(300):
            size = rng.choice([rng.randrange(1900, 2300), rng.randrange(9000)])
            calls.put(b"%d" % rng.randrange(200), rng.randbytes(size))
        calls.compact_call(CompactionRequest(revision=calls.revision() - 50, physical=True))


@pytest.mark.parametrize("bin_dir", stock_versions("3.4", "3.6"), indirect=True)
def test_snapshot_dense_pages_are_writable_by_stock(bin_dir: BinDir, tmp_path: Path) -> None:
    path = tmp_path / "s.db"
    with start_server() as server:
        overwrite(server.client_url, SEED)
        ours(server.client_url, path)
        overwrite(server.client_url, SEED + 1)
        expected = seen(server.client_url)
    stock_restore(bin_dir, path, tmp_path / "restored", "stock", "http://127.0.0.1:1")
    with start_stock_etcd(bin_dir, data_dir=tmp_path / "restored") as member:
        overwrite(member.client_url, SEED + 1)
        assert seen(member.client_url).keys == expected.keys
    with BoltFile.open(tmp_path / "restored/member/snap/db") as file:
        assert file.check() == []


def test_snapshot_contains_acknowledged_writes(tmp_path: Path) -> None:
    """Four writers; each remembers its last acknowledged key at the moment of the call."""
    acknowledged = [0] * 4
    stop = threading.Event()

    async def write(url: str, number: int) -> None:
        async with Client([url]) as client:
            while not stop.is_set():
                n = acknowledged[number] + 1
                await client.kv.put(b"w%d/%06d" % (number, n), VALUE)
                acknowledged[number] = n

    async def write_all(url: str) -> None:
        await asyncio.gather(*(write(url, number) for number in range(4)))

    with start_server() as server:
        writers = threading.Thread(target=lambda: asyncio.run(write_all(server.client_url)))
        writers.start()
        try:
            for round_number in range(3):
                wait_until(lambda least=50 * round_number: min(acknowledged) > least)
                before = list(acknowledged)
                path = tmp_path / f"{round_number}.db"
                ours(server.client_url, path)
                assert min(acknowledged) > min(before)  # they were not held up
                check_holds_all(path, before)
        finally:
            stop.set()
            writers.join()


def check_holds_all(path: Path, before: list[int]) -> None:
    """Every key up to the noted ones is there, and revisions have no gap."""
    with BoltFile.open(path) as file:
        assert file.check() == []
        rows = list(chain.from_iterable(file.rows(b"key")))
    values = [KeyValue.FromString(value) for _, value in rows]
    revisions = [value.mod_revision for value in values]
    assert revisions == list(range(2, 2 + len(revisions)))
    keys = {value.key for value in values}
    for number, count in enumerate(before):
        assert {b"w%d/%06d" % (number, n) for n in range(1, count + 1)} <= keys


def test_snapshot_during_compaction_is_consistent(tmp_path: Path) -> None:
    with start_server(extra_flags=["--experimental-compaction-batch-limit=50"]) as server:
        for _ in range(3):
            asyncio.run(put_many(server.client_url, 1_000, size=1_000))
        url = server.client_url
        wanted = seen(url)
        etcdctl = require_stock_35().etcdctl
        run(etcdctl, f"--endpoints={url}", "compaction", "2500")
        paths = [tmp_path / f"{n}.db" for n in range(3)]
        for path in paths:
            ours(url, path)
        hashed = seen(url)
    assert hashed.keys == wanted.keys
    for path in paths:
        with BoltFile.open(path) as file:
            assert file.check() == []
        assert file_hash_kv(path, hashed.revision).hash == hashed.hash_kv


@pytest.mark.parametrize("number", [signal.SIGINT, extended(signal.SIGKILL)])
def test_snapshot_worker_exits_when_client_disconnects(
    tmp_path: Path, number: signal.Signals
) -> None:
    with start_server() as server:
        asyncio.run(put_many(server.client_url, 300, size=400_000))
        path = tmp_path / "s.db"
        with start_program(*save_command(server.client_url, path)) as process:
            wait_until(lambda: snapshot_workers(server), interval_s=0.005)
            process.send_signal(number)
            assert process.wait(DEADLINE_S) == -number
        wait_until(lambda: not snapshot_workers(server))
        if number is signal.SIGINT:
            assert os.listdir(tmp_path) == []
        ours(server.client_url, path)
    assert stock_status(path)["totalKey"] > 300


def test_snapshot_worker_exits_when_member_is_killed(tmp_path: Path) -> None:
    with start_server() as server:
        asyncio.run(put_many(server.client_url, 200, size=400_000))
        with start_program(*save_command(server.client_url, tmp_path / "s.db")) as process:
            (command,) = wait_until(lambda: snapshot_workers(server), interval_s=0.005)
            server.kill9()
            assert process.wait(DEADLINE_S) == 5
        assert os.listdir(tmp_path) == []
        wait_until(lambda: not processes_with(command))
        server.restart()
        ours(server.client_url, tmp_path / "s.db")
