"""Survivors with one Raft log, random lags and sometimes different data, against a model."""

import shutil
from random import Random

import pytest

from kvorum.cluster.member import Member
from kvorum.cluster.members import add_change
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.recovery.replay import apply_wal
from kvorum.ops.recovery.sources import DataDirSource
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import Entry, EntryType, HardState
from kvorum.wal import Wal, WalSnapshot, valid_snapshot_entries
from tests.support.ops_cli import kvorum
from tests.support.params import extended
from tests.unit.ops.test_recovery import append_to_wal, put, read, stopped_member

pytestmark = pytest.mark.slow

KEYS = (b"a", b"b", b"c", b"d")


def delete(key):
    return InternalRaftRequest(delete_range={"key": key})


def compact(revision):
    return InternalRaftRequest(compaction={"revision": revision})


def grant(lease_id):
    return InternalRaftRequest(lease_grant={"ID": lease_id, "TTL": 60})


def add_role(name):
    return InternalRaftRequest(auth_role_add={"name": name})


def add_user(name, hashed=b"YQ=="):
    return InternalRaftRequest(auth_user_add={"name": name, "hashedPassword": hashed})


def draw_request(random):
    key, number = random.choice(KEYS), random.randint(1, 3)
    revoke = InternalRaftRequest(lease_revoke={"ID": number})
    requests = put(key, random.randbytes(2)), delete(key), compact(random.randint(1, 6))
    return random.choices((*requests, grant(number), revoke, add_role(key)), (4, 4, 1, 1, 1, 1))[0]


def history_of(requests):
    """Return the keys at each revision, the compact revision, and the leases and roles."""
    states, compacted, others = {1: {}}, 0, set()
    for request in requests:
        revision = len(states)
        keys = dict(states[revision])
        if request.HasField("compaction"):
            if request.compaction.revision <= revision:
                compacted = max(compacted, request.compaction.revision)
        elif request.HasField("put"):
            states[revision + 1] = keys | {request.put.key: (request.put.value, revision + 1)}
        elif request.HasField("lease_revoke"):
            others.discard(request.lease_revoke.ID)
        elif not request.HasField("delete_range"):
            others.add(request.lease_grant.ID or request.auth_role_add.name)
        elif keys.pop(request.delete_range.key, None):
            states[revision + 1] = keys
    return states, compacted, others


def survivor_with(base, name, log, applied):
    """Return a directory whose WAL has `log`, and whose database has applied `applied` instead."""
    data_dir = shutil.copytree(base, base.with_name(name))
    append_to_wal(data_dir, applied)
    apply_wal(read(data_dir), data_dir, data_dir / "member" / "wal")
    shutil.rmtree(data_dir / "member" / "wal")
    shutil.copytree(base / "member" / "wal", data_dir / "member" / "wal")
    append_to_wal(data_dir, log)
    return data_dir


def rescue(*data_dirs):
    """Return the restored revision, and what was reported."""
    (work_dir := data_dirs[0].with_name("work")).mkdir()
    lines = []
    source = DataDirSource(data_dirs, [], None, Checks(lines.append))
    return source.snapshot(work_dir).baseline.revision, "\n".join(lines)


@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(n, marks=pytest.mark.extended) for n in range(2, 30))]
)
async def test_result_has_every_survivors_data_or_is_refused(seed, tmp_path):
    random, base = Random(seed), await stopped_member(tmp_path)
    shared = [draw_request(random) for _ in range(12)]
    histories = {}
    for name, length in (("chosen", 12), ("peer", random.randint(4, 11))):
        log, count = shared[:length], random.randint(4, length)
        history = list(log)
        if name == "peer" and seed % 2:
            changed = random.randrange(length)
            history[changed] = draw_request(random)
            if changed >= count:
                log = history
        histories[survivor_with(base, name, log, history[:count])] = history + shared[length:]
    (states, compacted, others), (peer_states, peer_compacted, peer_others) = map(
        history_of, histories.values()
    )
    first = max(compacted, peer_compacted, 1)
    is_same = others == peer_others and all(
        states.get(revision) == peer_states.get(revision)
        for revision in range(min(first, len(states)), max(len(states), len(peer_states)) + 1)
    )
    try:
        revision, reported = rescue(*histories)
    except RefusedError:
        assert states != peer_states or not is_same, "one history was refused"
        return
    assert (is_same, revision, "not checked" in reported) == (True, len(states), False)


@pytest.mark.parametrize(
    ("own", "other", "difference"),
    [
        (put(b"k"), put(b"k", b"other"), "the key 'k' differs between .* at revision 2"),
        (put(b"k"), grant(1), "the key 'k' differs between .* at revision 2"),
        (grant(1), grant(255), "peer lacks the lease '0000000000000001'"),
        (add_role(b"reader"), delete(b"absent"), "peer lacks the role 'reader'"),
        (delete(b"absent"), add_user(b"app"), "chosen lacks the user 'app'"),
    ],
)
async def test_split_brain_only_in_a_wal_is_refused_by_name(own, other, difference, tmp_path):
    base = await stopped_member(tmp_path)
    log = [own, put(b"later")]
    with pytest.raises(RefusedError, match=difference):
        rescue(survivor_with(base, "peer", [other], []), survivor_with(base, "chosen", log, log))


async def test_split_brain_that_a_compaction_hides_is_not_passed(tmp_path):
    base = await stopped_member(tmp_path)
    log = [put(b"k"), put(b"k"), compact(3)]
    peer = survivor_with(base, "peer", [put(b"k", b"other")], [])
    assert "ran as separate clusters" in rescue(peer, survivor_with(base, "chosen", log, log))[1]


async def test_password_with_other_salt_is_neither_passed_nor_refused(tmp_path):
    base = await stopped_member(tmp_path)
    one, two = (
        survivor_with(base, name, [add_user(b"u", name.encode())], []) for name in ("AAAA", "BBBB")
    )
    assert "not checked: the password of 'u' differs" in rescue(one, two)[1]


async def test_uncommitted_entry_of_a_deposed_leader_is_no_divergence(tmp_path):
    base = await stopped_member(tmp_path)
    joins = add_change(0, Member(id=7, peer_urls=("http://127.0.0.1:1",))).encode()
    for name, raised in (("deposed", 0), ("elected", 1)):
        wal_dir = shutil.copytree(base, tmp_path / name) / "member" / "wal"
        wal, log = Wal.open(wal_dir, valid_snapshot_entries(wal_dir)[-1])
        term, commit = log.hard_state.term, log.last_index + 1
        entries = [
            Entry(type=EntryType.CONF_CHANGE, term=term, index=commit, data=joins),
            Entry(
                term=term + raised, index=commit + 1, data=put(name.encode()).SerializeToString()
            ),
        ]
        with wal:
            wal.save(HardState(term + raised, 0, commit), entries, must_sync=True)
    revision, reported = rescue(tmp_path / "deposed", tmp_path / "elected")
    assert revision == 2
    assert "elected ends at" in reported.splitlines()[0]


@pytest.mark.parametrize("compaction", [pytest.param(0, marks=pytest.mark.extended), 4])
@pytest.mark.parametrize("value", [b"value", b"other"])
async def test_peer_behind_the_chosen_wal_has_its_keys_compared(compaction, value, tmp_path):
    base = await stopped_member(tmp_path)
    log = [put(b"a"), put(b"b"), put(b"b"), grant(1), compact(compaction)]
    peer = survivor_with(base, "peer", log[:2], [put(b"a", value), put(b"b")])
    chosen = survivor_with(base, "chosen", log, log)
    before, wal_dir = read(chosen), chosen / "member" / "wal"
    shutil.rmtree(wal_dir)
    with Wal.create(wal_dir, before.log.metadata) as wal:  # as after a leader's snapshot
        wal.save_snapshot(WalSnapshot(before.last_index, before.last_term))
        wal.save(HardState(before.last_term, 0, before.last_index), [], must_sync=True)
    if value == b"value":
        assert "leases, users and roles of" in rescue(peer, chosen)[1]
    else:
        with pytest.raises(RefusedError, match="the key 'a' differs"):
            rescue(peer, chosen)


@pytest.mark.parametrize(
    "command", ["recover-quorum --dry-run", *map(extended, ("recover-quorum", "restore"))]
)
async def test_divergence_behind_writes_without_effect_is_refused(command, tmp_path):
    """The longest WAL belongs to the member that lacks a key, and its database lags."""
    base = await stopped_member(tmp_path)
    log = [put(b"a"), delete(b"absent"), put(b"b")]
    stale = survivor_with(base, "stale", [*log, put(b"c")], [delete(b"a")])
    whole = survivor_with(base, "whole", log, log)
    words = [f"--data-dir={stale},{whole}"]
    if command == "restore":
        words = [f"--from-data-dir={stale},{whole}", f"--data-dir={tmp_path / 'restored'}"]
    before = set(tmp_path.iterdir()), (stale / "member" / "snap" / "db").read_bytes()
    done = kvorum(*command.split(), *words)
    assert done.returncode == 3
    assert "the members have diverged" in done.stderr
    assert (set(tmp_path.iterdir()), (stale / "member" / "snap" / "db").read_bytes()) == before
