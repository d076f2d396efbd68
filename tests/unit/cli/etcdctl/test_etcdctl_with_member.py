"""Flags and forms of etcdctl that need a member, one of ours."""

import os
import pty
import signal
import subprocess
from collections.abc import Iterator
from subprocess import PIPE

import pytest

from kvorum import Etcd
from kvorum.cli.etcdctl.commands.get import get, range_fields
from kvorum.cli.shared.cobra import flag_set_of
from kvorum.client import Client
from tests.support.calls import Calls
from tests.support.commands import OURS, etcdctl, output_of
from tests.support.programs import start_program
from tests.support.servers import Server, server_environment, start_server
from tests.support.waiting import wait_until
from tests.unit.cli.shared.test_progress import read_to_end


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    """Has `a` (revision 2), `b` (3 and 4), and `x`, `y` and `z` of one revision (5)."""
    with start_server() as server:
        at = f"--endpoints={server.target}"
        for key in ("a", "b", "b"):
            output_of(at, "put", key, "v")
        output_of(at, "txn", stdin=b"\nput x v\nput y v\nput z v\n\n\n")
        yield server


@pytest.fixture
def other() -> Iterator[Server]:
    with start_server() as server:
        yield server


def revisions(server: Server) -> dict[bytes, int]:
    """Where each key was last written."""
    with Etcd(server.target, timeout_s=60) as etcd:
        kvs = etcd.call(lambda client: client.kv.get(b"\0", b"\0")).kvs
    return {kv.key: kv.mod_revision for kv in kvs}


@pytest.mark.parametrize(
    ("flags", "keys", "transactions"),
    [
        ((), 5, 5),
        (("--rev=1",), 5, 5),
        (("--rev=4",), 4, 2),
        (("--rev=5", "--max-txn-ops=2"), 3, 2),
        (("--rev=5", "--max-txn-ops=0"), 3, 1),
    ],
)
@pytest.mark.slow
def test_make_mirror_starts_at_given_revision(
    server: Server, other: Server, flags: tuple[str, ...], keys: int, transactions: int
) -> None:
    command = [*OURS, f"--endpoints={server.target}", "make-mirror", *flags, other.target]
    with subprocess.Popen(command, env=server_environment()) as process:
        wait_until(lambda: len(revisions(other)) == keys, f"{keys} keys at the destination")
        process.send_signal(signal.SIGINT)
    assert len(set(revisions(other).values())) == transactions


def test_make_mirror_rejects_compacted_revision(server: Server, other: Server) -> None:
    at = f"--endpoints={other.target}"
    for _ in range(3):
        output_of(at, "put", "k", "v")
    output_of(at, "compaction", "3")
    done = etcdctl(at, "make-mirror", "--rev=2", server.target)
    assert (done.returncode, done.stderr) == (
        1,
        "Error: etcdserver: mvcc: required revision has been compacted\n",
    )


@pytest.mark.slow
def test_del_range_on_a_terminal_can_be_cancelled(other: Server) -> None:
    at = f"--endpoints={other.target}"
    output_of(at, "put", "k1", "v")
    master, slave = pty.openpty()
    with start_program(*OURS, at, "del", "k1", "k9", stdout=PIPE, stderr=slave) as process:
        os.close(slave)
        warning = os.read(master, 4096)
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == -signal.SIGINT
    os.close(master)
    assert warning.startswith(b'Warning: Keys between "k1" and "k9" will be deleted')
    assert revisions(other)

    master, slave = pty.openpty()
    command = *OURS, at, "del", "k1", "k9", "--range"
    with start_program(*command, stdout=PIPE, stderr=slave) as process:
        os.close(slave)
        assert process.wait(30) == 0
    assert read_to_end(master) == b""
    assert not revisions(other)


def test_del_range_in_a_script_has_no_warning(other: Server) -> None:
    done = etcdctl(f"--endpoints={other.target}", "del", "k1", "k9")
    assert (done.returncode, done.stdout, done.stderr) == (0, "0\n", "")


@pytest.mark.parametrize(("version", "columns"), [("3.5", 10), ("3.6", 16)])
def test_endpoint_status_columns_follow_member_version(version: str, columns: int) -> None:
    with start_server(extra_flags=[f"--emulated-version={version}"]) as server:
        reported = output_of(f"--endpoints={server.target}", "endpoint", "status")
    assert len(reported.split(", ")) == columns


def test_get_streams_range_if_member_supports_it(server: Server) -> None:
    words = ("get", "", "--prefix", "--stream", "-w", "json")
    refused = etcdctl(f"--endpoints={server.target}", *words)
    assert refused.returncode == 1
    assert "code = Unimplemented" in refused.stderr
    with start_server(extra_flags=["--emulated-version=3.7"]) as new:
        at = f"--endpoints={new.target}"
        with Calls(new.target) as calls:
            for number in range(20):
                calls.put(b"k%d" % number, b"v")
        assert output_of(at, *words) == output_of(at, *(w for w in words if w != "--stream"))


def test_options_command_lists_global_flags() -> None:
    reported = output_of("options")
    assert reported.startswith("Global options:\n")
    assert "--max-recv-bytes" in reported
    assert "--prefix" not in reported


@pytest.mark.slow
@pytest.mark.parametrize("words", ["put k", "txn"])
def test_input_beyond_64_mib_is_not_read(server: Server, words: str) -> None:
    done = etcdctl(f"--endpoints={server.target}", *words.split(), stdin=bytes(2**26 + 1))
    assert done.returncode == 1
    assert done.stderr.startswith("Error: standard input has more than 67108864 bytes")


async def test_member_change_right_after_another_is_accepted(other: Server) -> None:
    async with Client([other.target]) as client:
        (member,) = (await client.cluster.member_list()).members
        for _ in range(20):
            await client.cluster.member_update(member.ID, list(member.peerURLs))
        assert [*(await client.cluster.member_list()).members] == [member]


def test_get_sends_a_negative_revision_as_zero() -> None:
    flags = flag_set_of(get, [])
    flags.parse(["--rev=-1"])
    assert range_fields(["a"], flags.values)["revision"] == 0
