"""The programs and the library, as far as one member goes.

Promises T1, T2 and T6: docs/facts/promises.md, "Programs".
What of T1 needs several members is in test_clusters.
"""

import sys
import textwrap
from pathlib import Path
from subprocess import PIPE

import pytest

from kvorum.client import Client
from tests.runbook.test_compaction_and_quota import status_fields
from tests.support.commands import CLIENTS, output_of
from tests.support.programs import start_program
from tests.support.servers import Server, free_port


def test_T1_single_member_leads_and_commits_through_raft(
    server: Server,
) -> None:
    before = status_fields(server)
    assert before["leader"] == before["header"]["member_id"]
    assert before["raftTerm"] >= 2
    output_of(f"--endpoints={server.target}", "put", "t1", "x")
    assert status_fields(server)["raftIndex"] == before["raftIndex"] + 1


@pytest.mark.parametrize("client", CLIENTS)
def test_T2_etcdctl_works_on_keys_over_the_network(server: Server, client: str) -> None:
    at = f"--endpoints={server.target}"
    assert output_of(at, "put", "t2/a", "1", client=client) == "OK\n"
    assert output_of(at, "put", "t2/b", "2", client=client) == "OK\n"
    assert output_of(at, "get", "--prefix", "t2/", client=client) == "t2/a\n1\nt2/b\n2\n"
    txn = b'value("t2/a") = "1"\n\nput t2/a 3\n\nget t2/b\n\n'
    assert output_of(at, "txn", client=client, stdin=txn) == "SUCCESS\n\nOK\n"
    assert output_of(at, "del", "--prefix", "t2/", client=client) == "2\n"
    assert output_of(at, "get", "--prefix", "t2/", client=client) == ""


async def test_T6_client_skips_dead_endpoint(
    server: Server,
) -> None:
    dead = f"127.0.0.1:{free_port()}"
    async with Client([dead, server.target]) as client:
        await client.kv.put(b"t6", b"1")
        assert (await client.kv.get(b"t6")).kvs[0].value == b"1"


def test_T6_embedded_member_serves_other_processes(tmp_path: Path) -> None:
    """The embedding program serves whoever comes, as `etcd` does."""
    program = textwrap.dedent(
        """
        import asyncio, sys
        from kvorum.embed import Config, Member

        async def main():
            any_port = ("http://127.0.0.1:0",)
            config = Config(
                data_dir=sys.argv[1], listen_client_urls=any_port, listen_peer_urls=any_port
            )
            async with Member(config) as member:
                print(member.client_urls[0], flush=True)
                await asyncio.to_thread(sys.stdin.read)

        asyncio.run(main())
        """
    )
    command = [sys.executable, "-c", program, tmp_path / "data"]
    with start_program(*command, stdin=PIPE, stdout=PIPE) as process:
        url = process.stdout.readline().decode().strip()
        assert output_of(f"--endpoints={url}", "put", "a", "1") == "OK\n"
        process.communicate(timeout=20)
        assert process.returncode == 0
