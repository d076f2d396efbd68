"""Compaction by hand and by itself, and the storage quota.

Promises M1 and M2: docs/facts/promises.md, "Maintaining".
"""

import json
import re
from typing import Any

import grpc
import pytest

from kvorum.errors import CompactedError
from kvorum.proto.rpc_pb2 import CompactionRequest, StatusRequest
from tests.support.calls import Calls, status_of
from tests.support.commands import CLIENTS, DEADLINE_S, etcdctl, etcdutl_output, output_of
from tests.support.servers import Server, start_server
from tests.support.waiting import wait_until

QUOTA_BYTES = 2 << 20
VALUE = b"x" * (64 << 10)
FILLER = b"x" * 3000
PUTS_MAX = 10_000  # the size is that of the last commit: more fits than the quota says
RESOURCE_EXHAUSTED = 8
STOCK_CLIENTS = ("stock3.5", "stock3.4")
NO_SPACE = "etcdserver: mvcc: database space exceeded"


def fill(server: Server) -> None:
    """Put values until one is refused, and the database has reached the quota.

    A put is refused if the size plus its cost reaches the quota. The size and the quota are whole
    pages, so a put that costs less than a page is never refused below the quota.
    """
    refused = (0, "")
    with Calls(server.target) as calls:
        for number in range(PUTS_MAX):
            try:
                calls.put(b"big/%d" % number, FILLER)
            except grpc.RpcError as error:
                refused = status_of(error)
                break
    assert refused == (RESOURCE_EXHAUSTED, NO_SPACE)


@pytest.mark.parametrize("client", CLIENTS)
def test_M1_manual_compaction_removes_old_revisions(server: Server, client: str) -> None:
    at = f"--endpoints={server.target}"
    with Calls(server.target) as calls:
        calls.put(b"m1", b"old")
        revision = calls.put(b"m1", b"new").header.revision
        calls.put(b"m1/other", b"")
    assert output_of(at, "get", "m1", f"--rev={revision - 1}", client=client) == "m1\nold\n"
    compacted = output_of(at, "compact", str(revision), client=client)
    assert compacted == f"compacted revision {revision}\n"
    assert output_of(at, "get", "m1", client=client) == "m1\nnew\n"
    assert output_of(at, "get", "m1", f"--rev={revision}", client=client) == "m1\nnew\n"
    old = etcdctl(at, "get", "m1", f"--rev={revision - 1}", client=client)
    assert old.returncode == 1
    assert "Error: etcdserver: mvcc: required revision has been compacted" in old.stderr
    again = etcdctl(at, "compact", str(revision), client=client)
    assert again.returncode == 1
    assert "Error: etcdserver: mvcc: required revision has been compacted" in again.stderr


def test_M1_physical_compaction_updates_size_in_use(server: Server) -> None:
    with Calls(server.target) as calls:
        before = calls.status_call(StatusRequest()).dbSizeInUse
        for _ in range(100):
            revision = calls.put(b"m1/size", VALUE).header.revision
        calls.compact_call(CompactionRequest(revision=revision, physical=True), timeout=DEADLINE_S)
        after = calls.status_call(StatusRequest()).dbSizeInUse
    assert after - before < 10 * len(VALUE)


def compacted_up_to(server: Server, revision: int) -> bool:
    """Whether the revision before `revision` cannot be read any more."""
    with Calls(server.target) as calls:
        try:
            calls.get(b"auto", revision=revision - 1)
        except grpc.RpcError as error:
            return error.details() == CompactedError.text
    return False


def test_M1_periodic_compaction_removes_history() -> None:
    with start_server(extra_flags=["--auto-compaction-retention=1s"]) as server:
        with Calls(server.target) as calls:
            for number in range(3):
                revision = calls.put(b"auto", b"%d" % number).header.revision
        wait_until(lambda: compacted_up_to(server, revision), "history is compacted")
        at = f"--endpoints={server.target}"
        assert output_of(at, "get", "auto") == "auto\n2\n"
        server.wait_log(f'"completed auto periodic compaction","revision":{revision},')
        logged = server.log_text()
        assert f'"starting auto periodic compaction","revision":{revision},' in logged
        assert '"compact-period":"1s"' in logged


def status_fields(server: Server) -> dict[str, Any]:
    raw = output_of(f"--endpoints={server.target}", "endpoint", "status", "-w", "json")
    status: dict[str, Any] = json.loads(raw)[0]["Status"]
    return status


@pytest.mark.parametrize("client", STOCK_CLIENTS)
def test_M2_nospace_recovery_with_offline_defrag(client: str) -> None:
    """The story of the maintenance guide, with the member stopped for its defragmentation."""
    with start_server(extra_flags=[f"--quota-backend-bytes={QUOTA_BYTES}"]) as server:
        at = f"--endpoints={server.target}"

        def run(*arguments: str) -> str:
            return output_of(at, *arguments, client=client)

        def is_refused() -> bool:
            done = etcdctl(at, "put", "new", "value", client=client)
            return done.returncode == 1 and f"Error: {NO_SPACE}" in done.stderr

        fill(server)
        alarm = run("alarm", "list")
        assert re.fullmatch(r"memberID:\d+ alarm:NOSPACE \n", alarm)
        assert is_refused()
        full = status_fields(server)
        assert full["dbSize"] >= QUOTA_BYTES
        # Deleting goes on; it does not make the file smaller, and nor does compaction.
        assert int(run("del", "--prefix", "big/")) > 10
        revision = status_fields(server)["header"]["revision"]
        assert run("compaction", str(revision), "--physical") == f"compacted revision {revision}\n"
        assert status_fields(server)["dbSize"] >= QUOTA_BYTES
        assert is_refused()
        # Taken back too early, the alarm is raised again by the next write.
        assert run("alarm", "disarm") == alarm
        assert run("alarm", "list") == ""
        assert is_refused()
        assert run("alarm", "list") == alarm
        wait_until(
            lambda: status_fields(server)["dbSizeInUse"] < QUOTA_BYTES // 2, "pages are free"
        )
        assert status_fields(server)["dbSize"] >= QUOTA_BYTES
        server.stop()
        etcdutl_output("defrag", f"--data-dir={server.data_dir}")
        server.restart(wait=False)
        wait_until(lambda: etcdctl(at, "get", "new").returncode == 0, "the member is back")
        assert status_fields(server)["dbSize"] < QUOTA_BYTES // 2
        # The alarm has outlived the restart, and is for an operator to take back.
        assert run("alarm", "list") == alarm
        assert is_refused()
        assert run("alarm", "disarm") == alarm
        assert run("alarm", "list") == ""
        assert run("put", "new", "value") == "OK\n"
        assert run("get", "new") == "new\nvalue\n"
        assert "errors" not in status_fields(server) or not status_fields(server)["errors"]


def test_M2_negative_quota_disables_quota() -> None:
    with start_server(extra_flags=["--quota-backend-bytes=-1"]) as server:
        with Calls(server.target) as calls:
            for number in range(8):
                calls.put(b"big/%d" % number, VALUE)
        server.wait_log('"msg":"disabled backend quota"')
