"""The background work of the state machine."""

from pathlib import Path

import pytest

from kvorum.proto.rpc_pb2 import CompactionRequest
from kvorum.storage.backend import Backend
from tests.support.server.members import ask, put, put_many, running
from tests.support.waiting import async_wait_until


@pytest.mark.pure
async def test_compaction_ends_although_writes_keep_the_committer_behind(
    tmp_path: Path, monkeypatch
):
    monkeypatch.setattr(Backend, "is_behind", True)
    async with running(tmp_path, compaction_batch_limit=5) as server:
        for _ in range(2):
            await put_many(server, 20)
        store, backend = server.state.store, server.state.backend
        await ask(server.api.compact, CompactionRequest(revision=store.revision))
        first_batch = backend.sealed_count
        while store.compactions:
            assert backend.sealed_count < first_batch + 50
            batch = backend.sealed_count
            await put(server, b"steady")
            await async_wait_until(lambda batch=batch: backend.sealed_count > batch)
        assert store.counters.rows_compacted == 20
