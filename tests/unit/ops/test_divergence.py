"""Survivors with one Raft log, random lags and sometimes different data, against a model."""

import shutil
from random import Random

import pytest

from kvorum.ops.errors import RefusedError
from kvorum.ops.recovery.snapshot import snapshot_of
from kvorum.ops.recovery.survivor import (
    Survivor,
    most_recent,
    read_survivors,
    run_temporary_member,
)
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.rpc_pb2 import CompactionRequest, DeleteRangeRequest
from tests.runbook.ops_cli import kvorum
from tests.unit.ops.test_recovery import append_to_wal, put, stopped_member

pytestmark = pytest.mark.integration

KEYS = (b"a", b"b", b"c", b"d")


def delete(key):
    return InternalRaftRequest(delete_range=DeleteRangeRequest(key=key))


def draw_request(random):
    compaction = InternalRaftRequest(compaction=CompactionRequest(revision=random.randint(1, 6)))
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


def survivor_with(base, name, requests, applied):
    data_dir = shutil.copytree(base, base.with_name(name))
    append_to_wal(data_dir, requests[:applied])
    run_temporary_member(Survivor.read(data_dir))
    append_to_wal(data_dir, requests[applied:])
    return data_dir


@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(n, marks=pytest.mark.extended) for n in range(6, 30))]
)
async def test_result_has_every_survivors_data_or_is_refused(seed, tmp_path):
    random, base = Random(seed), await stopped_member(tmp_path)
    shared = [draw_request(random) for _ in range(12)]
    logs, applied = {}, {}
    for name in ("one", "two"):
        log = shared[: random.randint(4, 12)]
        if name == "two" and seed % 3:
            log[random.randrange(4)] = draw_request(random)
        count = random.randint(4, len(log))
        data_dir = survivor_with(base, name, log, count)
        logs[data_dir], applied[data_dir] = log, log[:count]
    try:
        survivors = read_survivors(list(logs))
        chosen = most_recent(survivors)
        snapshot_of(chosen, tmp_path, [one for one in survivors if one != chosen])
    except RefusedError:
        assert seed % 3, "one history was refused"
        return
    result, compacted = history_of(logs[chosen.data_dir])
    for requests in applied.values():
        states, own_compacted = history_of(requests)
        assert len(states) <= len(result)
        if len(states) >= max(compacted, own_compacted):
            assert states[len(states)] == result[len(states)]


async def test_divergence_before_the_last_write_is_refused(tmp_path):
    base = await stopped_member(tmp_path)
    directories = [
        survivor_with(base, name, [put(b"a", name.encode()), put(b"b")], 2)
        for name in ("one", "two")
    ]
    with pytest.raises(RefusedError, match="their keys differ at revision 3"):
        read_survivors(directories)


@pytest.mark.parametrize("command", ["recover-quorum", "restore"])
async def test_divergence_behind_writes_without_effect_is_refused(command, tmp_path):
    """The longest WAL belongs to the member that lacks a key, and its database lags."""
    base = await stopped_member(tmp_path)
    shared = [delete(b"absent"), put(b"b")]
    stale = survivor_with(base, "stale", [delete(b"a"), *shared, put(b"c")], 1)
    whole = survivor_with(base, "whole", [put(b"a"), *shared], 3)
    words = [f"--data-dir={stale},{whole}"]
    if command == "restore":
        words = [f"--from-data-dir={stale},{whole}", f"--data-dir={tmp_path / 'restored'}"]
    done = kvorum(command, *words)
    assert done.returncode != 0
    assert "the members have diverged" in done.stderr
    assert not (tmp_path / "restored").exists()
