"""A Helm release as one of its Pods sees it: its objects in Kubernetes, and its cluster."""

import asyncio
import re
from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

from kvorum.client import Client
from kvorum.client.calls.endpoint import MemberUrl
from kvorum.client.calls.methods import MEMBER_LIST
from kvorum.errors import WireError
from kvorum.ops.cluster_status import fetch_cluster_status
from kvorum.ops.connection_errors import reason_of
from kvorum.ops.errors import OperationError
from kvorum.ops.members.execute import remove_member
from kvorum.ops.members.plan import check_can_remove
from kvorum.ops.pod import kubernetes
from kvorum.ops.pod.decision import Peer, Record, is_surplus
from kvorum.proto.rpc_pb2 import MemberListRequest

_KEYS = ("cluster-id", "replaced", "empty", "has-peers")


class Release(NamedTuple):
    """`name` is the StatefulSet's. The URLs have `{}` in place of a Pod's ordinal."""

    name: str
    peer_url: str
    client_url: str

    def read_replicas(self) -> int | None:
        scale = kubernetes.request("GET", f"statefulsets/{self.name}/scale", group="apis/apps/v1")
        return int(scale["spec"].get("replicas", 0)) if scale else None

    def read_record(self) -> Record:
        if not (stored := kubernetes.request("GET", f"configmaps/{self.name}-cluster")):
            return Record()
        try:
            words = [stored["data"][key].split() for key in _KEYS]
            ids, replaced, empty, peers = (frozenset(int(n, 16) for n in one) for one in words)
        except (KeyError, ValueError):
            raise OperationError(f"the ConfigMap {self.name}-cluster is damaged") from None
        metadata = stored["metadata"]
        pod = metadata.get("annotations", {}).get("recover-from")
        source = None if pod is None else _ordinal_in(f"{self.name}-{{}}", pod)
        version = f"{metadata['uid']}/{metadata['resourceVersion']}"
        return Record(version, max(ids, default=0), replaced, empty, any(peers), source)

    async def write_record(self, record: Record) -> None:
        """Raise OperationError if the record has changed since `record.version`."""
        cluster, peers = frozenset([record.cluster_id]), frozenset([int(record.has_peers)])
        fields = zip(_KEYS, (cluster, record.replaced, record.empty, peers), strict=True)
        data = {key: " ".join(f"{one:x}" for one in sorted(numbers)) for key, numbers in fields}
        name, version = f"{self.name}-cluster", record.version.rpartition("/")[2]
        await asyncio.to_thread(kubernetes.write, "ConfigMap", name, version, data)

    async def find_members(
        self, client: Client, cluster_id: int, ordinals: Iterable[int]
    ) -> dict[int, Peer] | str:
        """Return the members, and point the client at a Pod with a quorum; or the first's error."""
        urls = [self.client_url.format(ordinal) for ordinal in ordinals]
        ask = partial(client.transport.unary, MEMBER_LIST, MemberListRequest(linearizable=True))
        calls = (ask(endpoint=url, timeout_s=1.5) for url in urls)
        responses = await asyncio.gather(*calls, return_exceptions=True)
        for url, listed in zip(urls, responses, strict=True):
            # A stale name may lead to another cluster, now or at the next connection.
            if not isinstance(listed, BaseException) and listed.header.cluster_id == cluster_id:
                client.use_endpoints([MemberUrl.of(url, listed.header.member_id)])
                return {
                    one.ID: Peer(_ordinal_in(self.peer_url, one.peerURLs[0]), one.isLearner)
                    for one in listed.members
                }
        reason = reason_of(first) if isinstance(first := responses[0], WireError) else None
        return f"{urls[0]}: {reason or 'it is not of this cluster'}"

    async def shrink(self, client: Client, replicas: int | None) -> None:
        """Remove one surplus member, or move the leadership to a Pod that stays and will."""
        view = await fetch_cluster_status(client)
        ordinals = {one.id: _ordinal_in(self.peer_url, one.peer_urls[0]) for one in view.members}
        surplus = [one for one in view.members if is_surplus(ordinals[one.id], replicas)]
        check_can_remove(view, surplus)  # those that stay must be a quorum on their own
        if (leader := view.member(view.leader_id)) and leader in surplus:
            staying = next(member for member in view.healthy if member not in surplus)
            await client.maintenance.move_leader(staying.id, leader.endpoint)
        elif surplus:
            first = min(surplus, key=lambda one: (one in view.healthy, -ordinals[one.id]))
            await remove_with_alarms(client, first.id)


async def remove_with_alarms(client: Client, member_id: int) -> None:
    """Remove a member. etcd would keep its alarms, and later nothing says whose they were."""
    for alarm in (await client.maintenance.alarms()).alarms:
        if alarm.memberID == member_id:
            await client.maintenance.disarm(member_id, alarm.alarm)
    await remove_member(client, member_id)


def _ordinal_in(pattern: str, text: str) -> int:
    match = re.fullmatch(r"(\d+)".join(map(re.escape, pattern.split("{}"))), text)
    return int(match[1]) if match else -1
