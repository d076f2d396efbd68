"""A joining member at each point of its cluster's Raft log. The test plays the leader."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from kvorum.cluster import v2requests
from kvorum.cluster.bootstrap import Joining, bootstrap
from kvorum.cluster.members import add_change
from kvorum.proto import entries
from kvorum.proto.membership_pb2 import DowngradeInfoSetRequest
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import Entry, EntryType, Message, MessageType
from kvorum.proto.rpc_pb2 import PutRequest
from kvorum.proto.versions import Version
from kvorum.server.membership import publish
from tests.support.waiting import async_wait_until
from tests.unit.server.memory_cluster import MemoryCluster

TERM = 2
PLAN = bootstrap({name: [f"http://{name}:2380"] for name in ("m1", "m2", "m3")}, "token")
LEADER, FOLLOWER, JOINER = map(PLAN.member_named, ("m1", "m2", "m3"))
FOUNDERS, ADDITION = [add_change(0, LEADER), add_change(0, FOLLOWER)], add_change(0, JOINER)
PUT = entries.encode(entries.PUT, PutRequest(key=b"key").SerializeToString(), 1)
V2, V3 = "v2", "cluster_member_attr_set"


def version(minor: int) -> bytes:
    return v2requests.publish_version(1, Version(3, minor))


def downgrade(target: str) -> bytes:
    request = DowngradeInfoSetRequest(enabled=bool(target), ver=target)
    return entries.encode(entries.DOWNGRADE_INFO_SET, request.SerializeToString(), 1)


class Joiner:
    """The member, and the Raft log that it has been sent."""

    def __init__(self, cluster: MemoryCluster) -> None:
        self.cluster = cluster
        self.server = cluster.start("m3")
        self._last_index = 0

    async def restart(self) -> None:
        await self.cluster.stop(self.server)
        self.server = self.cluster.start("m3")

    async def commit(self, payloads: Sequence[Any]) -> None:
        """Send requests and configuration changes, and wait until they are applied."""
        previous, self._last_index = self._last_index, self._last_index + len(payloads)
        batch = [
            Entry(EntryType.NORMAL, TERM, index, payload)
            if isinstance(payload, bytes)
            else Entry(EntryType.CONF_CHANGE, TERM, index, payload.encode())
            for index, payload in enumerate(payloads, previous + 1)
        ]
        position = {"index": previous, "log_term": TERM if previous else 0}
        await self._send(MessageType.APP, entries=batch, commit=self._last_index, **position)
        await async_wait_until(lambda: self.server.state.applied.index == self._last_index)
        await self._send(MessageType.HEARTBEAT)  # a proposal would leave before the response

    async def _send(self, kind: MessageType, **fields: Any) -> None:
        held, count = self.cluster.held, len(self.cluster.held)
        self.cluster.deliver(Message(kind, to=JOINER.id, from_=LEADER.id, term=TERM, **fields))
        await async_wait_until(lambda: any(one.type != MessageType.PROP for one in held[count:]))

    def proposals(self) -> list[bytes]:
        sent = (message for message in self.cluster.held if message.type == MessageType.PROP)
        return [entry.data for message in sent for entry in message.entries]

    def forms(self) -> list[str]:
        """Return the kind of request of each proposal."""
        return [
            request.ListFields()[-1][0].name if isinstance(request, InternalRaftRequest) else V2
            for request in map(entries.decode, self.proposals())
        ]

    async def commit_proposal(self, number: int) -> None:
        await async_wait_until(lambda: len(self.proposals()) > number)
        await self.commit([self.proposals()[number]])


@asynccontextmanager
async def joining(folder: Path, **options: Any) -> AsyncIterator[Joiner]:
    cluster = MemoryCluster(folder, 3, {"initial_cluster_state": "existing"} | options)
    cluster.plan = Joining(cluster_id=PLAN.cluster_id + 1, members=PLAN.members)
    cluster.holds = lambda message: True
    joiner = Joiner(cluster)
    try:
        yield joiner
    finally:
        await cluster.stop(joiner.server)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("emulated", "minor", "form"),
    [("3.5", 4, V2), ("3.6", 2, V2), ("3.7", 4, V2), ("3.5", 5, V3), ("3.7", 6, V3)],
)
async def test_joiner_decides_nothing_before_its_addition(
    tmp_path: Path, emulated: str, minor: int, form: str, restarts: bool
) -> None:
    """The cluster's past has a newer version, a downgrade, and more data than the quota."""
    past = [*FOUNDERS, version(8), downgrade("3.7.0"), PUT, downgrade(""), version(minor)]
    async with joining(tmp_path, emulated_version=emulated, quota_backend_bytes=1) as joiner:
        for payload in past:
            await joiner.commit([payload])
            if restarts:
                await joiner.restart()
                await joiner.commit([b""])
            assert joiner.forms() == []
        await joiner.commit([ADDITION])
        await joiner.commit_proposal(0)
        await joiner.cluster._starts[JOINER.id]
        assert joiner.forms() == [form]


async def test_joiner_that_is_the_first_founder_is_not_an_only_member(tmp_path: Path) -> None:
    async with joining(tmp_path) as joiner:
        await joiner.commit([ADDITION])
        await joiner.commit_proposal(0)
        assert joiner.forms() == [V2]


async def test_joiner_restarted_as_a_founder_writes_no_bootstrap_entries(tmp_path: Path) -> None:
    async with joining(tmp_path) as joiner:
        joiner.cluster.plan = PLAN
        joiner.cluster.options["initial_cluster_state"] = "new"
        await joiner.restart()
        assert joiner.server.node.raw.raft.log.last_index == 0


async def test_v2_attributes_are_published_again_until_they_commit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publish, "PUBLISH_RETRY_S", 0)
    async with joining(tmp_path) as joiner:
        await joiner.commit([*FOUNDERS, version(0), ADDITION])
        await joiner.commit_proposal(0)
        await joiner.cluster._starts[JOINER.id]
        await joiner.commit([version(4)])
        assert joiner.forms() == [V2]
        await joiner.commit([version(5)])
        await async_wait_until(lambda: joiner.forms() == [V2, V3])
        joiner.server.proposals.pending.drop(joiner.proposals()[1:])
        await joiner.commit_proposal(2)
        await joiner.commit([version(6)])
        assert joiner.forms() == [V2, V3, V3]


async def test_attributes_are_a_v2_request_during_a_downgrade_to_34(tmp_path: Path) -> None:
    async with joining(tmp_path, emulated_version="3.5") as joiner:
        await joiner.commit([*FOUNDERS, version(5), downgrade("3.4.0"), ADDITION])
        await joiner.commit_proposal(0)
        assert joiner.forms() == [V2]
