"""At a member of 3.6 our etcdctl prints what 3.6's does, and has its flags.

(At a member of 3.5 it prints what 3.5's does: test_servers_equal.py.)
"""

import operator
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.support.calls import Calls
from tests.support.programs import run_program
from tests.support.stock import BinDir, StockEtcd, require_stock_36, start_stock_etcd
from tests.support.waiting import wait_until

SETTLED_S = 10.0
FORMS = ("simple", "json", "fields", "table")
# A lease whose number has a zero in front: stock pads the ids of leases, not those of members.
SHORT_LEASE = 0xD61A2840C48D40A
READS = (
    *(f"endpoint status -w {form}" for form in FORMS),
    *(f"endpoint hashkv -w {form}" for form in FORMS),
    "endpoint status --hex -w fields",
    "endpoint hashkv --rev 4",
    *(f"member list --hex -w {form}" for form in FORMS),
    "member list --consistency=s",
    "lease list --hex -w fields",
    "lease keep-alive --once d61a2840c48d40a --hex -w fields",
    "get --prefix '' --hex -w fields",
    "get --prefix '' --min-mod-rev 5",
    "get --prefix '' --max-mod-rev 5",
    "get --prefix '' --min-create-rev 3 --max-create-rev 5",
    "get --prefix '' --min-create-rev=-1 --max-mod-rev=-1",
    "get k --min-mod-rev 5 --max-mod-rev 4",
    "get k --min-create-rev 5 --max-create-rev 4",
    *(f"user get ann --detail -w {form}" for form in FORMS),
    "role get r --hex -w fields",
    "role list --hex -w fields",
    "role list -w json",
    "role grant-permission r read b a",
    "role revoke-permission r nosuch",
    "user list",
    "auth status",
    "get long --max-recv-bytes 50",
    "get long --max-recv-bytes=-1",
    f"put long {'v' * 100} --max-request-bytes 50",
)


@pytest.fixture(scope="module")
def stock() -> BinDir:
    return require_stock_36()


@pytest.fixture(scope="module")
def member(stock: BinDir) -> Iterator[StockEtcd]:
    with start_stock_etcd(stock) as member:
        for key in ("a", "b", "a", "c", "d", "a"):
            member.etcdctl("put", key, "v")
        with Calls(member.client_url.removeprefix("http://")) as calls:
            calls.grant_call(rpc.LeaseGrantRequest(TTL=1000, ID=SHORT_LEASE), timeout=SETTLED_S)
        member.etcdctl("put", "long", "v" * 100, f"--lease={SHORT_LEASE:x}")
        member.etcdctl("del", "d")
        member.etcdctl("user", "add", "ann:pw")
        member.etcdctl("role", "add", "r")
        member.etcdctl("role", "grant-permission", "r", "readwrite", "job/", "--prefix")
        member.etcdctl("role", "grant-permission", "r", "read", "k", "--from-key")
        member.etcdctl("user", "grant-role", "ann", "r")
        yield member


def run(program: str, *words: str, stock: BinDir | None = None) -> subprocess.CompletedProcess[str]:
    """A run of our etcdctl or etcdutl, or of stock's."""
    ours = [sys.executable, "-m", f"kvorum.cli.{program}"]
    return run_program(*(ours if stock is None else [stock / program]), *words)


def told(done: subprocess.CompletedProcess[str]) -> tuple[int, str, list[str]]:
    """What scripts see. Ours tells a revision of 0 too, as 3.5 does."""
    errors = [line for line in done.stderr.splitlines() if line.startswith("Error:")]
    return done.returncode, done.stdout.replace('"Revision" : 0\n', ""), errors


@pytest.mark.parametrize("line", READS)
def test_etcdctl_output_matches_stock_36(line: str, member: StockEtcd, stock: BinDir) -> None:
    words = [f"--endpoints={member.client_url}", *shlex.split(line)]

    def run_both() -> list[tuple[int, str, list[str]]]:
        return [told(run("etcdctl", *words, stock=client)) for client in (stock, None)]

    if line.startswith("endpoint status"):  # its sizes change with the commit after the last write
        wait_until(lambda: operator.eq(*run_both()), run_both)
    theirs, ours = run_both()
    assert ours == theirs
    assert theirs[1] or theirs[2]


def test_member_list_rejects_unknown_consistency(member: StockEtcd) -> None:
    done = run("etcdctl", f"--endpoints={member.client_url}", "member", "list", "--consistency=x")
    assert (done.returncode, done.stderr) == (4, 'Error: unknown consistency flag "x"\n')


def test_snapshot_status_shows_version_and_live_keys(
    member: StockEtcd, stock: BinDir, tmp_path: Path
) -> None:
    path = str(tmp_path / "s.db")
    save = "etcdctl", f"--endpoints={member.client_url}", "snapshot", "save"
    # Stock sets its storage version in the background, after it has begun to serve.
    wait_until(lambda: "Server version" in run(*save, f"{path}.stock", stock=stock).stdout)
    saved = run(*save, path)
    assert saved.stdout == f"Snapshot saved at {path}\nServer version 3.6.0\n"
    for form in FORMS:
        status = ("snapshot", "status", path, "-w", form)
        assert told(run("etcdutl", *status)) == told(run("etcdutl", *status, stock=stock))


def test_member_add_learner_output_matches_stock(stock: BinDir) -> None:
    outputs = []
    for client in (stock, None):
        with start_stock_etcd(stock) as member:
            add = ("member", "add", "x", "--learner", "--peer-urls=http://127.0.0.1:9")
            done = run("etcdctl", f"--endpoints={member.client_url}", *add, stock=client)
            outputs.append(re.sub(r" +[0-9a-f]{10,16}\b", " <id>", done.stdout.splitlines()[0]))
    assert outputs == ["Member <id> added as learner to cluster <id>"] * 2
