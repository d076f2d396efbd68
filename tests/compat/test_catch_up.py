"""Released clients follow a catch-up, whose headers are below that of `created`."""

import asyncio
from pathlib import Path

import pytest

from kvorum.client import Client
from tests.compat.test_stored_data import covered_revision, kvorum_service, wait_while_running
from tests.support.releases import TODAY, Release
from tests.support.servers import free_port, start_server

pytestmark = pytest.mark.extended

PUTS = 500
WATCH = """
import asyncio, sys
from kvorum.client import Client

async def main(endpoint, last):
    async with Client([endpoint]) as client:
        async for response in client.watch(b"k", b"l", start_revision=1):
            print(*(event.kv.mod_revision for event in response.events))
            if response.events[-1].kv.mod_revision == int(last):
                return

asyncio.run(main(*sys.argv[1:]))
"""


async def write(endpoint: str) -> int:
    async with Client([endpoint]) as client:
        puts = await asyncio.gather(*(client.kv.put(b"k%d" % n, bytes(8_000)) for n in range(PUTS)))
    return max(put.header.revision for put in puts)


def test_client_and_backup_service_catch_up(release: Release, tmp_path: Path) -> None:
    store, port = tmp_path / "store", free_port()
    store.mkdir()
    with start_server() as server:
        last = asyncio.run(write(server.target))
        output = release.python("-c", WATCH, server.target, str(last))
        assert list(map(int, output.split())) == list(range(2, last + 1))
        assert len(output.splitlines()) > 10
        if not release.has_backup_store:
            return
        flags = [f"--endpoints={server.target}", f"--store={store}"]
        flags.append(release.flag("incremental-interval", "200ms"))
        flags.append(f"--listen-status-url=http://127.0.0.1:{port}")
        with kvorum_service(release, "backup", *flags) as service:
            wait_while_running(lambda: covered_revision(port) == last, service)
        last = asyncio.run(write(server.target))
        with kvorum_service(release, "backup", *flags) as service:
            wait_while_running(lambda: covered_revision(port) == last, service)
    # Only the segments of the catch-up have this revision.
    restore = f"--store={store}", f"--to-revision={last - 1}", f"--data-dir={tmp_path / 'data'}"
    TODAY.run("kvorum", "restore", *restore)
