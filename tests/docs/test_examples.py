"""Each program in `examples/` does what it says, also when members and programs die."""

import contextlib
import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvorum import Etcd
from kvorum.client import Client, prefix_range
from tests.support.cluster import start_cluster
from tests.support.examples import DEADLINE_S, EXAMPLES, started
from tests.support.servers import Server, free_port, server_environment, start_server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with start_server() as running:
        yield running


@pytest.mark.extended
async def test_watch_example_survives_member_failures() -> None:
    with (
        start_cluster() as cluster,
        started("watch.py", "jobs/", *cluster.endpoints) as program,
    ):
        assert program.line() == "watching"
        expected = []
        async with Client(cluster.endpoints) as client:
            for index, member in enumerate(cluster.members):
                member.kill9()
                cluster.wait_leader()
                await client.kv.put(b"jobs/%d" % index, b"new", timeout_s=DEADLINE_S)
                expected.append(f"put jobs/{index} new")
                member.restart()
            await client.kv.delete(b"jobs/0", timeout_s=DEADLINE_S)
        expected.append("delete jobs/0")
        printed = program.lines_until(expected[-1])
        assert [line for line in printed if "has no leader" not in line] == expected


async def test_list_and_watch_example_relists_after_compaction(tmp_path: Path) -> None:
    with (
        start_server(data_dir=tmp_path / "data") as member,
        started("list_and_watch.py", "pods/", member.target) as program,
    ):
        assert program.line() == "watching"
        async with Client([member.target]) as client:
            created = await client.kv.put(b"pods/a", b"1")
            assert program.line() == f"revision {created.header.revision}: pods/a"
            # Away while things change: without the program's connection, and with no time to run.
            program.process.send_signal(signal.SIGSTOP)
            member.kill9()
            member.restart()
            await client.kv.delete(b"pods/a")
            await client.kv.put(b"pods/b", b"2")
            last = (await client.kv.put(b"pods/c", b"3")).header.revision
            await client.kv.compact(last)
            program.process.send_signal(signal.SIGCONT)
            program.lines_until(f"revision {last}: pods/b pods/c")
            deleted = await client.kv.delete(b"pods/b")
            assert program.line() == f"revision {deleted.header.revision}: pods/c"


async def test_lock_example_loses_no_increment(server: Server) -> None:
    with contextlib.ExitStack() as stack:
        programs = [stack.enter_context(started("lock.py", "10", server.target)) for _ in range(3)]
        assert [program.line() for program in programs] == ["done"] * 3
    async with Client([server.target]) as client:
        assert (await client.kv.get(b"counter")).kvs[0].value == b"30"
        assert not (await client.kv.get(*prefix_range(b"locks/"))).kvs


def test_election_example_fails_over_when_leader_is_killed(server: Server) -> None:
    with started("election.py", "one", server.target) as one:
        assert one.line() == "one leads"
        with started("election.py", "two", server.target) as two:
            one.process.kill()
            assert two.line() == "two leads"


@pytest.mark.extended
def test_election_example_campaigns_again_after_a_loss(server: Server) -> None:
    with Etcd(server.target) as etcd:
        etcd.delete_prefix("elections/")
        with started("election.py", "one", server.target) as one:
            assert one.line() == "one leads"
            etcd.delete_prefix("elections/")
            assert "campaigns again: the lock was lost" in one.line()
            assert one.line() == "one leads"
            assert etcd.leader("elections/workers") == "one"
        etcd.delete_prefix("elections/")


@pytest.mark.parametrize(
    "example", ["service.py", pytest.param("async_service.py", marks=pytest.mark.extended)]
)
def test_service_example_starts_before_etcd_and_stops_on_sigterm(
    server: Server, example: str
) -> None:
    def read_until(program, text: str) -> None:
        while program.line() != text:
            pass

    server.kill9()
    with started(example, "one", server.target) as one:
        assert one.line() == "one starts"
        server.restart()
        read_until(one, "one leads")
        with (
            Etcd(server.target, namespace="shop/", timeout_s=DEADLINE_S) as etcd,
            etcd.watch("servers/one", initial=True) as states,
        ):
            one.process.terminate()
            assert one.process.wait(DEADLINE_S) == 0
            assert [next(states).value for _ in range(3)] == ["serving", "draining", ""]
            assert etcd.get_prefix("") == {"last-run": "one has handed over"}


def test_web_example_follows_flags_and_deregisters(server: Server) -> None:
    def flags() -> dict[str, str]:
        with contextlib.closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", "/")
            return json.load(connection.getresponse())

    port = free_port()
    with Etcd(server.target) as etcd, started("web.py", str(port), server.target) as program:
        while "running on" not in program.line():
            pass
        assert flags() == {}
        wait_until(lambda: etcd.count("servers/"))
        lease = etcd.get_entry(f"servers/{port}").lease
        etcd.call(lambda client: client.leases.revoke(lease))
        wait_until(lambda: etcd.get_keys("servers/") == [f"servers/{port}"])
        etcd.put("flags/dark", "on")
        wait_until(lambda: flags() == {"flags/dark": "on"})
        program.process.terminate()
        program.process.wait(DEADLINE_S)
        assert not etcd.count("servers/")


async def test_embedded_example_keeps_data_across_restarts(tmp_path: Path) -> None:
    for count in (1, 2):
        with started("embedded.py", str(tmp_path / "data")) as program:
            start, number, at, url = program.line().split()
            assert (start, number, at) == ("start", str(count), "at")
            async with Client([url]) as client:
                assert (await client.kv.get(b"starts")).kvs[0].value == b"%d" % count
            program.process.terminate()
            assert program.process.wait(DEADLINE_S) == 0


def restore(backup: Path, data_dir: Path) -> None:
    command = [sys.executable, "-m", "kvorum.cli.etcdutl", f"--data-dir={data_dir}"]
    subprocess.run(
        [*command, "snapshot", "restore", str(backup)], check=True, env=server_environment()
    )


@pytest.mark.extended
async def test_backup_example_rotates_and_is_restorable(server: Server, tmp_path: Path) -> None:
    old = [tmp_path / f"etcd-20200101-{number:06}-0.db" for number in range(24)]
    for path in old:
        path.touch()
    async with Client([server.target]) as client:
        await client.kv.put(b"saved", b"yes")
    with started("backup.py", str(tmp_path), server.target) as program:
        backup = Path(program.line())
        assert program.process.wait(DEADLINE_S) == 0
    assert sorted(tmp_path.iterdir()) == [*old[1:], backup]
    restored = tmp_path / "restored"
    restore(backup, restored)
    with start_server(data_dir=restored) as member:
        async with Client([member.target]) as client:
            assert (await client.kv.get(b"saved")).kvs[0].value == b"yes"


def errors_of(commands: dict[str, list[str]], endpoints: str) -> dict[str, str]:
    """Run examples at the same time until they fail; what each says on standard error."""
    running = {
        name: subprocess.Popen(
            [sys.executable, str(EXAMPLES / name), *arguments],
            env=server_environment({"ETCDCTL_ENDPOINTS": endpoints}),
            stderr=subprocess.PIPE,
            text=True,
        )
        for name, arguments in commands.items()
    }
    try:
        errors = {name: one.communicate(timeout=DEADLINE_S)[1] for name, one in running.items()}
    finally:
        for one in running.values():
            one.kill()
    assert {one.returncode for one in running.values()} == {1}
    return errors


@pytest.mark.extended
def test_examples_print_usage_without_arguments() -> None:
    errors = errors_of({path.name: [] for path in EXAMPLES.glob("*.py")}, "")
    for name, told in errors.items():
        assert f"\n    python examples/{name} " in told
        assert "Traceback" not in told


@pytest.mark.extended
def test_examples_use_endpoints_variable_and_fail_when_unreachable(tmp_path: Path) -> None:
    names = ("election.py", "list_and_watch.py", "lock.py", "watch.py")
    commands = {name: ["1"] for name in names} | {"backup.py": [str(tmp_path)]}
    for told in errors_of(commands, "127.0.0.1:1").values():
        assert "no connection to 127.0.0.1:1: " in told.splitlines()[-1]
    assert not list(tmp_path.iterdir())


def test_examples_are_listed_in_readme() -> None:
    listed = (EXAMPLES / "README.md").read_text()
    assert [path.name for path in EXAMPLES.glob("*.py") if f"({path.name})" not in listed] == []
