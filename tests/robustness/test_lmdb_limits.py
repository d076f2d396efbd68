"""A running member copes with killed readers of its database and with `ulimit -v`."""

from __future__ import annotations

import sys
from pathlib import Path
from subprocess import PIPE

from kvorum.client import Client
from tests.support.calls import Calls
from tests.support.programs import start_program
from tests.support.servers import start_server
from tests.support.waiting import wait_until

DEADLINE_S = 30.0
READERS = "etcd_mvcc_db_open_read_transactions"
READER = """
import pathlib, sys
from kvorum.storage.lmdb_file import LmdbFile
with LmdbFile.open(pathlib.Path(sys.argv[1]), live=True):
    print("reading", flush=True)
    sys.stdin.read()
"""


def test_stale_reader_of_a_killed_process_is_cleared() -> None:
    with start_server() as server, Calls(server.target) as calls:
        calls.put(b"key")
        command = [sys.executable, "-c", READER, server.data_dir / "member/snap/db"]
        with start_program(*command, stdin=PIPE, stdout=PIPE) as reader:
            assert reader.stdout.readline() == b"reading\n"
            assert server.metric(READERS) == 2
        wait_until(lambda: server.metric(READERS) <= 1, "the reader stays in the lock table")


async def test_address_space_limit_allows_start_defrag_and_snapshot(tmp_path: Path) -> None:
    with start_server(data_dir=tmp_path / "data") as server:
        with Calls(server.target) as calls:
            calls.put(b"key", b"value")
        server.command = ["sh", "-c", f'ulimit -v {4 << 20}; exec "$@"', "-", *server.command]
        server.restart()
        async with Client([server.target]) as client:
            await client.maintenance.defragment(timeout_s=DEADLINE_S)
            assert [part async for part in client.maintenance.snapshot()]
            assert (await client.kv.get(b"key")).kvs[0].value == b"value"
