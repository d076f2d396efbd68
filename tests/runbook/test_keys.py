"""`kvorum keys`: what fills a cluster is found, and what was lost is brought back."""

import base64
import json
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from kvorum.proto.rpc_pb2 import DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest
from tests.support.calls import DEADLINE_S, Calls
from tests.support.cluster import start_member
from tests.support.ops_cli import FAILED, NOT_CHECKED, REFUSED, WRONG_USE, answer_of, kvorum
from tests.support.params import extended
from tests.support.servers import Server, start_server


@pytest.fixture(scope="module", params=["kvorum", "stock3.4", extended("stock3.5"), "stock3.6"])
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    with start_member(request.param) as started:
        yield started


@pytest.fixture
def calls(server: Server) -> Iterator[Calls]:
    with Calls(server.target) as found:
        yield found


def delete(calls: Calls, key: bytes, end: bytes = b"") -> int:
    request = DeleteRangeRequest(key=key, range_end=end)
    return int(calls.delete_call(request, timeout=DEADLINE_S).header.revision)


def decoded(one: dict[str, Any]) -> bytes:
    return base64.b64decode(one["value"])


def values(calls: Calls, prefix: bytes) -> dict[bytes, bytes]:
    return {one.key: one.value for one in calls.get(prefix, prefix[:-1] + b"0").kvs}


def test_keys_top_and_tree_find_largest_prefix(server: Server, calls: Calls) -> None:
    for number in range(70):
        calls.put(b"/top/small/%d" % number, b"x")
        calls.put(b"/top/busy/one", b"x" * 10_000)
    delete(calls, b"/top/small/1")
    at = f"--endpoints={server.target}"
    told = answer_of("keys", "top", "/top/", at)["prefixes"]
    assert [one["prefix"] for one in told] == ["/top/busy/", "/top/small/"]
    assert answer_of("keys", "top", "/top/", at)["prefixes"] == told
    assert [one["prefix"] for one in told] == ["/top/busy/", "/top/small/"]
    assert (told[0]["keys"], told[0]["revisions"]) == (1, 70)
    assert told[0]["revisions_bytes"] > 700_000 > told[0]["bytes"] > 10_000
    assert (told[1]["keys"], told[1]["revisions"]) == (69, 71)
    (tree,) = answer_of("keys", "tree", "/top/", at)["prefixes"]
    assert (tree["prefix"], tree["keys"]) == ("/top/", 70)
    assert [one["prefix"] for one in tree["prefixes"]] == ["busy/", "small/"]
    (tree,) = answer_of("keys", "tree", "/top/", at)["prefixes"]
    assert [one["prefix"] for one in tree["prefixes"]] == ["busy/", "small/"]
    assert "/top/busy/" in kvorum("keys", "top", at).stdout


def test_keys_history_reaches_last_compaction(server: Server, calls: Calls) -> None:
    at = f"--endpoints={server.target}"
    for number in range(3):
        calls.put(b"past", b"%d" % number)
    delete(calls, b"past")
    calls.put(b"past", b"again")
    calls.put(b"other", b"")  # the newest revision is another key's
    told = answer_of("keys", "history", "past", at)
    assert [(one["version"], decoded(one)) for one in told["versions"]] == [
        (1, b"0"),
        (2, b"1"),
        (3, b"2"),
        (0, b""),
        (1, b"again"),
    ]
    calls.compact(told["versions"][2]["mod_revision"])
    told = answer_of("keys", "history", "past", at, "--limit=2")
    assert ([decoded(one) for one in told["versions"]], told["omitted"]) == ([b"", b"again"], 1)
    never = kvorum("keys", "history", "never", at)
    assert never.stdout.startswith("there was no key never since revision ")
    assert re.search(r"revisions before \d+ have been compacted", never.stderr)


def test_keys_rollback_restores_prefix(server: Server, calls: Calls) -> None:
    at = f"--endpoints={server.target}"
    for number in range(300):  # more than a plain transaction may have
        calls.put(b"/back/%03d" % number, b"old")
    well = calls.put(b"/back/lines", b"a\nb\nc").header.revision
    before = values(calls, b"/back/")
    delete(calls, b"/back/1", b"/back/2")
    for number in range(200, 300):
        calls.put(b"/back/%03d" % number, b"new")
    calls.put(b"/back/lines", b"a\nB\nc")
    wrong = calls.put(b"/back/more", b"").header.revision
    bad = values(calls, b"/back/")

    told = kvorum("keys", "diff", "/back/", f"--from-revision={well}", at).stdout.splitlines()
    assert '- /back/100  "old"' in told
    assert '~ /back/200  "old" -> "new"' in told
    assert '+ /back/more  ""' in told
    assert "    -b" in told

    back = ("keys", "rollback", "/back/", f"--to-revision={well}", at)
    plan = answer_of(*back, "--dry-run")
    assert (plan["created"], plan["deleted"], plan["changed"]) == (100, 1, 101)
    assert calls.revision() == wrong, "a dry run changes nothing"
    done = answer_of(*back)
    assert (done["revision"], values(calls, b"/back/")) == (wrong + 1, before)
    assert answer_of(*back)["changes"] == [], "again there is nothing to do"
    answer_of("keys", "rollback", "/back/", f"--to-revision={done['revision'] - 1}", at)
    assert values(calls, b"/back/") == bad, "it can be taken back"

    calls.compact(calls.revision())
    refused = kvorum(*back)
    assert refused.returncode == REFUSED
    assert "the oldest uncompacted revision is" in refused.stderr
    assert "pass --store" in refused.stderr
    ahead = kvorum("keys", "rollback", "/back/", "--to-revision=999999", at)
    assert ahead.returncode == WRONG_USE


def test_keys_undelete_restores_last_value(server: Server, calls: Calls) -> None:
    at = f"--endpoints={server.target}"
    calls.put(b"/gone/a", b"first")
    calls.put(b"/gone/a", b"last")
    calls.put(b"/gone/b", b"b")
    calls.put(b"/gone/kept", b"kept")
    lease = calls.grant_call(LeaseGrantRequest(TTL=100), timeout=DEADLINE_S).ID
    calls.put(b"/gone/leased", b"leased", lease=lease)
    delete(calls, b"/gone/a", b"/gone/c")
    calls.revoke_call(LeaseRevokeRequest(ID=lease), timeout=DEADLINE_S)
    calls.put(b"/gone/b", b"new")

    told = kvorum("keys", "undelete", "/gone/a", at).stdout
    undo = rf"kvorum keys rollback /gone/a --to-revision=\d+ --from-revision=\d+ {at}\n"
    assert re.search(f"To undo: {undo}", told)
    assert values(calls, b"/gone/") == {
        b"/gone/a": b"last",
        b"/gone/b": b"new",
        b"/gone/kept": b"kept",
    }
    told = answer_of("keys", "undelete", "/gone/", "--prefix", at, code=FAILED)
    assert (told["created"], len(told["skipped"])) == (0, 1)
    failed = kvorum("keys", "undelete", "/gone/leased", at)
    assert (failed.returncode, "see --without-lease" in failed.stderr) == (FAILED, True)
    told = answer_of("keys", "undelete", "/gone/", "--prefix", "--without-lease", at)
    assert (told["created"], values(calls, b"/gone/")[b"/gone/leased"]) == (1, b"leased")
    assert kvorum("keys", "undelete", "/gone/never", at).returncode == REFUSED


def test_keys_undelete_prefix_after_compaction_cannot_verify_that_nothing_was_deleted() -> None:
    with start_server() as server, Calls(server.target) as calls:
        words = ("keys", "undelete", "/a/", "--prefix", f"--endpoints={server.target}")
        calls.put(b"/a/1")
        calls.put(b"/a/2")
        compacted = delete(calls, b"/a/1")
        told = answer_of(*words, "--dry-run")
        assert (told["created"], told["compact_revision"], told["notes"]) == (1, 0, [])
        calls.compact(compacted)
        deleted = delete(calls, b"/a/2")
        for flags, created in ((["--dry-run"], 1), ([], 1), ([], 0)):
            done = kvorum(*words, *flags, "--output=json")
            told = json.loads(done.stdout)
            assert (told["created"], told["compact_revision"]) == (created, compacted)
            assert done.returncode == (0 if created else NOT_CHECKED)
            assert f"note: the history is compacted at revision {compacted}" in done.stderr
            assert "only in backups" in done.stderr
        assert answer_of(*words, f"--revision={deleted}")["created"] == 0
        assert (list(values(calls, b"/a/")), calls.revision()) == ([b"/a/2"], deleted + 1)


def test_keys_busy_finds_hot_key(server: Server, calls: Calls) -> None:
    """Stock members tell of writes alone."""
    over = threading.Event()

    def work() -> None:
        while not over.wait(0.01):
            calls.put(b"/busy/key", b"")
            calls.get(b"/busy/key")

    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        try:
            told = answer_of(
                "keys", "busy", "/busy/", f"--endpoints={server.target}", "--seconds=1"
            )
        finally:
            over.set()
        working.result()
    (key,) = told["keys"]
    assert (key["name"], told["prefixes"][0]["name"]) == ("/busy/key", "/busy/")
    assert 1 < key["writes"] < key["bytes"]
    assert bool(key["reads"]) is bool(told["clients"]) is not told["writes_only"]
