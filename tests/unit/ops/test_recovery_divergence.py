"""Survivors with one Raft log, random lags and sometimes different data, against a model."""

import shutil
from random import Random
from types import SimpleNamespace

import pytest

from kvorum.ops.errors import RefusedError
from kvorum.ops.recovery.divergence import find_conflict
from kvorum.ops.recovery.snapshot import snapshot_of
from kvorum.ops.recovery.survivor import (
    Survivor,
    most_recent,
    read_survivors,
    run_temporary_member,
)
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import Entry, HardState
from kvorum.proto.rpc_pb2 import CompactionRequest, DeleteRangeRequest
from tests.runbook.ops_cli import kvorum
from tests.unit.ops.test_recovery import append_to_wal, put, stopped_member

pytestmark = pytest.mark.integration

KEYS = (b"a", b"b", b"c", b"d")


def delete(key):
    return InternalRaftRequest(delete_range=DeleteRangeRequest(key=key))


def compact(revision):
    return InternalRaftRequest(compaction=CompactionRequest(revision=revision))


def draw_request(random):
    compaction = compact(random.randint(1, 6))
    key = random.choice(KEYS)
    return random.choices((put(key, random.randbytes(2)), delete(key), compaction), (4, 4, 1))[0]


def history_of(requests):
    """Return the keys at each revision, and the compact revision."""
    states, compacted = {1: {}}, 0
    for request in requests:
        revision = len(states)
        keys = dict(states[revision])
        if request.HasField("compaction"):
            if request.compaction.revision <= revision:
                compacted = max(compacted, request.compaction.revision)
        elif request.HasField("put"):
            states[revision + 1] = keys | {request.put.key: (request.put.value, revision + 1)}
        elif keys.pop(request.delete_range.key, None):
            states[revision + 1] = keys
    return states, compacted


def survivor_with(base, name, log, applied):
    """Return a directory whose WAL has `log`, and whose database has applied `applied` instead."""
    data_dir = shutil.copytree(base, base.with_name(name))
    append_to_wal(data_dir, applied)
    run_temporary_member(Survivor.read(data_dir))
    shutil.rmtree(data_dir / "member" / "wal")
    shutil.copytree(base / "member" / "wal", data_dir / "member" / "wal")
    append_to_wal(data_dir, log)
    return data_dir


@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(n, marks=pytest.mark.extended) for n in range(6, 30))]
)
async def test_result_has_every_survivors_data_or_is_refused(seed, tmp_path):
    random, base = Random(seed), await stopped_member(tmp_path)
    shared = [draw_request(random) for _ in range(12)]
    logs, histories, applied = {}, {}, {}
    for name in ("one", "two"):
        log = shared[: random.randint(4, 12)]
        count = random.randint(4, len(log))
        history = list(log)
        if name == "two" and seed % 3:
            changed = random.randrange(len(log))
            history[changed] = draw_request(random)
            if changed >= count:
                log = history
        data_dir = survivor_with(base, name, log, history[:count])
        logs[data_dir], histories[data_dir], applied[data_dir] = log, history, history[:count]
    try:
        survivors = read_survivors(list(logs))
        chosen = most_recent(survivors)
        snapshot_of(chosen, tmp_path, [one for one in survivors if one != chosen])
    except RefusedError:
        assert seed % 3, "one history was refused"
        return
    assert all(one == other for one, other in zip(*logs.values(), strict=False))
    result, compacted = history_of(histories[chosen.data_dir])
    for requests in applied.values():
        states, own_compacted = history_of(requests)
        assert len(states) <= len(result)
        if len(states) >= max(compacted, own_compacted):
            assert states[len(states)] == result[len(states)]


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_divergence_before_the_last_write_is_refused(is_compacted, tmp_path):
    base = await stopped_member(tmp_path)
    log = [put(b"a"), put(b"b"), put(b"c"), *([compact(4)] if is_compacted else [])]
    one = survivor_with(base, "one", log[:2], [put(b"a", b"other"), put(b"b")])
    with pytest.raises(RefusedError, match="their keys differ at revision 3"):
        read_survivors([one, survivor_with(base, "two", log, log)])


async def test_split_brain_that_only_the_wals_show_is_refused(tmp_path):
    base = await stopped_member(tmp_path)
    directories = [survivor_with(base, name, [put(name.encode())], []) for name in ("one", "two")]
    with pytest.raises(RefusedError, match=r"the WALs of .* differ at Raft index"):
        read_survivors(directories)


@pytest.mark.parametrize(
    ("terms", "commit", "conflict"),
    [((1, 1), 2, 0), ((1, 1, 2, 2), 2, 0), ((1, 1, 2), 3, 3), ((1, 1, 3, 3), 4, 4)],
)
def test_only_uncommitted_entries_may_be_lost(terms, commit, conflict):
    def log_of(terms, commit):
        entries = [Entry(term=term, index=index) for index, term in enumerate(terms, 1)]
        return SimpleNamespace(
            entries=entries, hard_state=HardState(commit=commit), last_index=len(entries)
        )

    assert find_conflict(log_of(terms, commit), log_of((1, 1, 3), 2)) == conflict


@pytest.mark.parametrize("command", ["recover-quorum", "restore"])
async def test_divergence_behind_writes_without_effect_is_refused(command, tmp_path):
    """The longest WAL belongs to the member that lacks a key, and its database lags."""
    base = await stopped_member(tmp_path)
    log = [put(b"a"), delete(b"absent"), put(b"b")]
    stale = survivor_with(base, "stale", [*log, put(b"c")], [delete(b"a")])
    whole = survivor_with(base, "whole", log, log)
    words = [f"--data-dir={stale},{whole}"]
    if command == "restore":
        words = [f"--from-data-dir={stale},{whole}", f"--data-dir={tmp_path / 'restored'}"]
    done = kvorum(command, *words)
    assert done.returncode != 0
    assert "the members have diverged" in done.stderr
    assert not (tmp_path / "restored").exists()
