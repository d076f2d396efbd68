import json
import tracemalloc

import pytest

from kvorum.datadir.raft_state import read_raft_state
from kvorum.proto.raftpb import ConfChange, ConfState, Entry, EntryType, HardState
from kvorum.wal import WalSnapshot
from tests.support.wal.logs import create, entries


def addition(index, member_id):
    member = {"id": member_id, "peerURLs": [f"http://m{member_id}:2380"]}
    change = ConfChange(node_id=member_id, context=json.dumps(member).encode())
    return Entry(EntryType.CONF_CHANGE, 1, index, change.encode())


@pytest.mark.parametrize(("count", "size"), [(100, 100_000), (30_000, 50)])
def test_raft_state_of_a_long_log_is_read_in_little_memory(tmp_path, count, size):
    (tmp_path / "member").mkdir()
    with create(tmp_path / "member/wal", segment_bytes=1 << 24) as wal:
        log = [*entries(1, count, size=size), addition(count + 1, 7), addition(count + 2, 8)]
        wal.save(HardState(term=1, commit=count), log, must_sync=True)
        wal.save_snapshot(
            WalSnapshot(count // 2, 1, ConfState())
        )  # is compared with that entry's term
        wal.save(None, entries(count + 2, count + 5, term=2), must_sync=True)  # drops member 8
    tracemalloc.start()
    try:
        state = read_raft_state(tmp_path)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert ([one.id for one in state.members], state.term, state.last_index) == ([7], 2, count + 5)
    assert peak_bytes < 2_000_000
