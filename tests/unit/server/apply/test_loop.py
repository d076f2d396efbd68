"""Applying the log: refusals, replays, alarms, and what this version does not know."""

import asyncio
import gc
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest

from kvorum.errors import (
    DecodeError,
    LeaseNotFoundError,
    NoSpaceError,
    StoppedError,
    TooManyKeysError,
    UserEmptyError,
)
from kvorum.logs.logger import NO_LOG, Event, Logger
from kvorum.mvcc import txn_limits
from kvorum.mvcc.store import Store
from kvorum.mvcc.work import OPERATION_WORK
from kvorum.proto import entries
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.rpc_pb2 import (
    NOSPACE,
    CompactionRequest,
    Compare,
    RangeRequest,
    TxnRequest,
    TxnResponse,
)
from kvorum.proto.versions import Version
from kvorum.server.bootstrap import open_member
from kvorum.server.interfaces.proposal import Proposal
from kvorum.server.scheduling.long_reads import LongRead, await_response
from kvorum.server.server import EtcdServer
from kvorum.storage.backend import Backend
from kvorum.storage.committer import CommitFailedError
from tests.support.mvcc.stores import delete_op, put_op, range_op, txn_op
from tests.support.server.members import (
    DEADLINE_S,
    NEVER_S,
    ask,
    crashed_copy,
    forward,
    founding,
    options_of,
    put,
    put_many,
    put_nowait,
    rows,
    running,
)
from tests.support.waiting import async_wait_until
from tests.unit.server.apply.test_quota import ACTIVATE, DEACTIVATE, alarm

UNKNOWN = InternalRaftRequest(downgrade_version_test={"ver": "3.7.0"}).SerializeToString()


async def test_rejected_request_consumes_raft_index(server: EtcdServer) -> None:
    await put(server, b"a")  # behind what the member says of itself at its start
    index, revision = server.state.applied.index, server.state.store.revision
    with pytest.raises(LeaseNotFoundError):
        await put(server, b"a", lease=77)
    assert (server.state.applied.index, server.state.store.revision) == (
        index + 1,
        revision,
    )


async def test_applied_proposal_leaves_pending_table(server: EtcdServer) -> None:
    """Each may hold a megabyte, and Python looks for garbage after thousands of them."""

    class Caller:
        def __init__(self, proposal: Proposal) -> None:
            self.proposal = proposal
            proposal.waiter = self.answered

        def answered(self, _: Proposal) -> None:
            done.set()

    def in_memory() -> set[Proposal]:
        return {one for one in gc.get_objects() if isinstance(one, Proposal)}

    of_other_tests = in_memory()
    gc.disable()
    try:
        done = asyncio.Event()
        Caller(put_nowait(server, b"a", b"plain"))
        await done.wait()
        await put(server, b"a", prev_kv=True)
        refused = put_nowait(server, b"a", lease=77)
        await asyncio.wait([refused])
        assert isinstance(refused.exception(), LeaseNotFoundError)
        del refused
        await asyncio.sleep(0)  # the loop lets go of what it has called
        assert in_memory() == of_other_tests
    finally:
        gc.enable()


async def test_replay_reaches_same_state(tmp_path: Path) -> None:
    """Nothing of it had reached the database; refused entries are refused again."""
    async with running(tmp_path / "d", backend_batch_interval_s=NEVER_S) as server:
        for number in range(20):
            await put(server, b"%d" % (number % 7), b"%d" % number)
            with pytest.raises(LeaseNotFoundError):
                await put(server, b"refused", lease=77)
        await alarm(server, ACTIVATE, NOSPACE, server.member_id)
        with pytest.raises(NoSpaceError):
            await put(server, b"full")
        before = (rows(server), server.state.store.revision, server.state.store.hash_kv())
        copy = crashed_copy(tmp_path / "d", tmp_path / "copy")
    async with running(copy) as server:
        assert (rows(server), server.state.store.revision, server.state.store.hash_kv()) == before
        assert server.state.alarms.no_space


@pytest.mark.pure
async def test_unawaited_response_is_not_built(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else one short request that asks for much ends all members, and again after each restart."""
    read = 0

    def values(store: Store, rows: Sequence[bytes]) -> list[bytes]:
        nonlocal read
        read += len(rows)
        return read_values(store, rows)

    def within(backend: Backend, rows: Sequence[bytes], room_bytes: int) -> list[bytes]:
        nonlocal read
        read += len(rows)
        return read_within(backend, rows, room_bytes)

    read_values, read_within = Store.values, Backend.revisions_within
    monkeypatch.setattr(Backend, "revisions_within", within)
    monkeypatch.setattr(Store, "values", values)
    everything = range_op(b"k", b"l")
    request = TxnRequest(
        success=[
            put_op(b"a", b"1", prev_kv=True),
            *([everything] * 5),
            txn_op(everything, delete_op(b"k000001", b"k000005", prev_kv=True)),
        ]
    )
    raw = request.SerializeToString()
    async with running(tmp_path / "d", backend_batch_interval_s=NEVER_S) as server:
        await put_many(server, 20)
        forward(server, entries.encode(entries.TXN, raw, 1))  # as another member does
        await put(server, b"after")
        assert len(server.state.store.index.live) == 20 + 1 - 4 + 1
        assert read == 0
        await asyncio.wait_for(server.api.txn(request, raw), DEADLINE_S)
        # The ranges once to measure the work, and once for the answer; and the size of `a`.
        assert read == 2 * 6 * 16 + 1
        before = rows(server)
        copy = crashed_copy(tmp_path / "d", tmp_path / "copy")
    read = 0
    async with running(copy) as server:
        assert read == 0
        assert rows(server) == before


async def test_write_scanning_too_many_keys_is_not_proposed(
    monkeypatch: pytest.MonkeyPatch, server: EtcdServer
) -> None:
    """One that another member let into the log is applied like any other."""
    monkeypatch.setattr(txn_limits, "WRITE_KEYS_MAX", OPERATION_WORK + 19)
    compare = Compare(key=b"k", range_end=b"l", target=Compare.VERSION, version=1)
    request = TxnRequest(compare=[compare], success=[put_op(b"a")])
    raw = request.SerializeToString()
    await put_many(server, 20)
    index = server.state.applied.index
    with pytest.raises(TooManyKeysError):
        server.api.txn(request, raw)
    forward(server, entries.encode(entries.TXN, raw, 1))
    await put(server, b"after")
    assert server.state.applied.index == index + 2
    assert b"a" in rows(server)


async def test_txn_reading_large_values_runs_in_steps(server: EtcdServer) -> None:
    for number in range(5):
        await put(server, b"k%d" % number, b"v" * 1_000_000)
    request = TxnRequest(success=[range_op(b"k", b"l")])
    response = server.api.txn(request, request.SerializeToString())
    assert isinstance(response, LongRead)
    answer = TxnResponse.FromString(bytes(await await_response(response)))
    assert len(answer.responses[0].response_range.kvs) == 5


async def test_alarm_survives_restart_until_disarmed(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        await put(server, b"a", b"1")
        await alarm(server, ACTIVATE, NOSPACE, server.member_id)
    async with running(tmp_path) as server:
        api = server.api
        with pytest.raises(NoSpaceError):
            await put(server, b"b")
        assert isinstance(api.range(RangeRequest(key=b"a")), bytes)
        assert api.active_alarms() == ["NOSPACE"]
        await alarm(server, DEACTIVATE, NOSPACE, server.member_id)
        await put(server, b"b")
    async with running(tmp_path) as server:
        await put(server, b"c")


async def test_unknown_request_stops_member(tmp_path: Path) -> None:
    """What it would have done is unknown, so nothing after it may be answered."""
    async with running(tmp_path) as server:
        await put(server, b"before")
        forward(server, UNKNOWN)
        with pytest.raises(DecodeError, match="downgrade_version_test"):
            await asyncio.wait_for(asyncio.shield(server.failed), DEADLINE_S)
        with pytest.raises(StoppedError):
            put_nowait(server, b"after")
    with pytest.raises(
        DecodeError, match=r"a Raft entry has the unsupported request .*downgrade_version_test"
    ):
        async with running(tmp_path):
            pass


async def test_pending_proposal_is_anonymous_once_auth_is_enabled(server: EtcdServer) -> None:
    """Other members refuse it, for the entry says not who asked: all have to come to the same."""
    requests = (
        InternalRaftRequest(auth_user_add={"name": b"root"}),
        InternalRaftRequest(auth_user_grant_role={"user": b"root", "role": b"root"}),
        InternalRaftRequest(auth_enable={}),
    )
    forward(server, requests[-1].SerializeToString())  # refused: there is no root user
    await put(server, b"before")
    assert not server.state.auth.enabled
    for request in requests:
        forward(server, request.SerializeToString())
    with pytest.raises(UserEmptyError):
        await put(server, b"after")
    assert server.state.auth.enabled
    assert server.state.store.revision == 2


async def test_undecodable_entry_stops_member(server: EtcdServer) -> None:
    forward(server, b"\xff\xff\xff")
    with pytest.raises(DecodeError, match=r"is not a request: .*; run the etcd that wrote it"):
        await asyncio.wait_for(asyncio.shield(server.failed), DEADLINE_S)


async def test_failed_batch_is_not_partly_committed(tmp_path: Path) -> None:
    """Else the next start, of a version that knows the request, would apply that part twice."""
    async with running(tmp_path, backend_batch_interval_s=NEVER_S) as server:
        await put(server, b"before")
        server.state.backend.commit()
        index, before = server.state.applied.index, rows(server)
        lost = [put_nowait(server, b"lost%d" % number) for number in range(3)]
        forward(server, UNKNOWN)
        with pytest.raises(DecodeError):
            await asyncio.wait_for(asyncio.shield(server.failed), DEADLINE_S)
        assert len(rows(server)) == len(before) + 3
        with pytest.raises(CommitFailedError):
            server.state.backend.commit()
        await asyncio.gather(*lost, return_exceptions=True)
    options = options_of(tmp_path)
    with closing(open_member(options, founding, NO_LOG)) as opened:
        assert opened.applied_index == index
        server = EtcdServer(options, opened, NO_LOG)
        assert rows(server) == before
        await server.stop()


@pytest.mark.parametrize("version", [Version(3, 5, 1), Version(3, 6, 0)])
async def test_finished_compaction_is_logged_as_in_stock(tmp_path: Path, version: Version) -> None:
    """Fields of 3.5.1 and of 3.6.16 (which names the hash, too, where there is one)."""
    events: list[Event] = []
    async with running(tmp_path, emulated_version=version.short, compact_hash_check=True) as server:
        server.state._log = server.state.applier._log = Logger(events.append)
        for _ in range(4):
            await put(server, b"a")
        await ask(server.api.compact, CompactionRequest(revision=4, physical=True))
        await async_wait_until(lambda: len(events) > 1)
    messages = [event.message for event in events if "compact" in event.message]
    assert messages[:2] == ["compact tree index", "finished scheduled compaction"]
    assert events[0].fields == {"revision": 4}
    stored = [event.fields for event in events if event.message == "storing new hash"]
    assert [fields["revision"] for fields in stored] == [4] * (version >= Version(3, 6))
    (told,) = [event for event in events if event.message == "finished scheduled compaction"]
    fields = dict(told.fields)
    assert fields.pop("compact-revision") == 4
    sizes = {"current-db-size-bytes", "current-db-size"}
    sizes |= {"current-db-size-in-use-bytes", "current-db-size-in-use"}
    assert fields.keys() == {"took"} | ({"hash"} | sizes if version >= Version(3, 6) else set())
