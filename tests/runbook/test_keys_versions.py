"""`kvorum keys` reads a compacted history to its end, whichever version the member has."""

import pytest

from kvorum.proto.rpc_pb2 import CompactionRequest, DeleteRangeRequest
from kvorum.proto.versions import EMULATED_MINORS
from tests.support.calls import Calls
from tests.support.cluster import start_member
from tests.support.ops_cli import DONE, REFUSED, answer_of, kvorum


@pytest.mark.parametrize(
    "kind", [name + minor for name in ("kvorum", "stock") for minor in EMULATED_MINORS]
)
def test_keys_top_and_undelete_after_compaction(kind: str) -> None:
    with start_member(kind) as server, Calls(server.target) as calls:
        revisions = [calls.put(b"/a/key", b"%d" % number).header.revision for number in range(9)]
        calls.compact_call(CompactionRequest(revision=revisions[5]))
        calls.delete_call(DeleteRangeRequest(key=b"/a/key"))
        calls.put(b"/other", b"")
        endpoints = f"--endpoints={server.target}"
        (folder,) = answer_of("keys", "top", "/a/", endpoints)["prefixes"]
        assert folder["revisions"] == 4
        history = answer_of("keys", "history", "/a/key", endpoints)
        assert history["oldest_revision"] == revisions[5]
        assert answer_of("keys", "undelete", "/a/key", endpoints)["created"] == 1
        rollback = kvorum("keys", "rollback", "/a/", f"--to-revision={revisions[6]}", endpoints)
        assert rollback.returncode == (REFUSED if kind.endswith("3.2") else DONE), rollback.stderr
