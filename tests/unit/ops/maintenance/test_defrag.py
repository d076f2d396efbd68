"""`kvorum defrag` waits for the compaction of each member that it defragments."""

import asyncio

import pytest

from kvorum.client import Client
from kvorum.errors import CompactedError
from kvorum.ops.maintenance import defrag
from kvorum.ops.operation.polling import WaitTimeoutError
from kvorum.ops.status.cluster_status import fetch_cluster_status
from tests.support.embed.clusters import cluster_of_three
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_compacted", [False, True], ids=["own", "another client's"])
async def test_compaction_that_waits_for_a_defragmentation_is_not_finished(
    tmp_path, monkeypatch, is_compacted
):
    async with (
        cluster_of_three(tmp_path) as (first, _, other),
        Client(first.client_urls) as client,
    ):
        for _ in range(5):
            revision = (await client.kv.put(b"key", b"")).header.revision
        store = other.server.state.store
        rewrite = store.backend.begin_rewrite(tmp_path / "copy")
        if is_compacted:
            await client.kv.compact(revision)
        members = (await fetch_cluster_status(client)).members

        with monkeypatch.context() as patch:
            patch.setattr(defrag, "COMPACT_CALL_S", 0.5)
            patch.setattr(defrag, "COMPACTED_S_MAX", 0)
            only_other = [one for one in members if one.id == other.server.member_id]
            with pytest.raises(WaitTimeoutError, match="has not finished its compaction"):
                await defrag._compact(client, only_other, revision, print)

        waiting = asyncio.ensure_future(defrag._compact(client, members, revision, print))
        await async_wait_until(lambda: store.compactions)
        store.backend.forget_rewrite(rewrite)
        await waiting
        assert not store.compactions
        with pytest.raises(CompactedError):
            await client.kv.get(b"key", revision=revision - 1)
