"""The client of the peer HTTP API. Each request tries a member's URLs in turn.

Source: docs/facts/peer.md, "Endpoints" and "Bootstrap and join".
"""

import json
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final

from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.peer.http import PeerHttpError, PeerResponse
from kvorum.peer.options import PeerOptions
from kvorum.peer.pipeline import connection_to
from kvorum.peer.poller import Poller
from kvorum.peer.pool import ConnectionPool, PeerRequest, exchange
from kvorum.peer.renewals import BATCH_PATH, RenewalBatcher
from kvorum.proto.lease_pb2 import LeaseInternalRequest, LeaseInternalResponse
from kvorum.proto.rpc_pb2 import (
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest,
)
from kvorum.server.interfaces.clients import LeaseTtl
from kvorum.server.interfaces.peers import NOT_READY, DatabaseState, DefragReason, PeerRefusedError

CONNECTIONS_MAX: Final = 256
"""Connections for renewals to one peer: 8,500 requests per second at a round trip of 30 ms."""
RENEWALS: Final = "renewals"
VERSION_PATH: Final = "/version"


class HttpPeerApiClient:
    """Implements `PeerApiClient`.

    Methods raise `PeerHttpError` if no URL is reachable, and `PeerRefusedError` for an error
    status.

    Each kind of request that clients can cause has its own pool for each URL, so that neither a
    slow kind nor a silent peer takes the connections of another.

    Args:
        connections_max: lowers `CONNECTIONS_MAX`. Other kinds get half as many as renewals.
    """

    def __init__(
        self, options: PeerOptions, *, timeout_s: float, connections_max: int = CONNECTIONS_MAX
    ) -> None:
        self._options = options
        self._timeout_s = timeout_s
        self._connections_max = min(connections_max, CONNECTIONS_MAX)
        self._pools: dict[tuple[str, str], ConnectionPool] = {}
        self._poller = Poller(options, timeout_s)
        self._leader_urls: Sequence[str] = ()
        self._batcher = RenewalBatcher()
        """For the leader at `_leader_urls`."""
        self._is_closed = False

    def close(self) -> None:
        """Close the pooled connections, and stop pooling."""
        self._is_closed = True
        self._poller.close()
        while self._pools:
            self._pools.popitem()[1].close()

    async def members(self, urls: Sequence[str]) -> tuple[int, list[dict[str, Any]]]:
        """Fetch the cluster ID and the members' JSON records (`id`, `peerURLs`, …)."""
        response = await self._request(urls, "GET", "/members")
        try:
            cluster_id = int(response.headers["x-etcd-cluster-id"], 16)
            members = json.loads(response.body)
        except KeyError, ValueError:
            raise PeerHttpError("the response of /members is malformed") from None
        if not isinstance(members, list) or not all(isinstance(member, dict) for member in members):
            raise PeerHttpError("the response of /members is not a list of members")
        return cluster_id, members

    async def versions(self, urls: Sequence[str]) -> dict[str, str]:
        """Fetch `/version`: `etcdserver` and `etcdcluster`."""
        value = _object((await self._request(urls, "GET", VERSION_PATH)).body)
        return {name: text for name, text in value.items() if isinstance(text, str)}

    async def downgrade_enabled(self, urls: Sequence[str]) -> bool:
        """Fetch whether a downgrade is enabled. Members before 3.5 lack the endpoint."""
        try:
            response = await self._request(urls, "GET", "/downgrade/enabled")
        except PeerRefusedError as error:
            if error.status == 404:
                return False
            raise
        return response.body.strip() == b"true"

    async def promote(self, urls: Sequence[str], member_id: int, token: str) -> None:
        path = f"/members/promote/{member_id}"
        await self._request(urls, "POST", path, kind="promotions", token=token)

    async def hash_kv(self, urls: Sequence[str], revision: int) -> dict[str, Any]:
        """Fetch `hash`, `compact_revision`, `hash_revision` and `header`. Zeros are omitted."""
        body = json.dumps({"revision": revision}).encode()
        return _object((await self._request(urls, "GET", "/members/hashkv", body)).body)

    async def lease_renew(self, urls: Sequence[str], lease_id: int) -> int:
        """Renew a lease on the leader, in a batch (`renewals`) or else singly. Returns its TTL."""
        if urls != self._leader_urls:
            self._leader_urls, self._batcher = urls, RenewalBatcher()
        ttl_s = await self._batcher.renew(lease_id, partial(self._post_batch, urls))
        return await self.lease_renew_singly(urls, lease_id) if ttl_s == NOT_READY else ttl_s

    async def _post_batch(self, urls: Sequence[str], body: Callable[[], bytes]) -> bytes:
        return (await self._request(urls, "POST", BATCH_PATH, body, kind=RENEWALS)).body

    async def lease_renew_singly(self, urls: Sequence[str], lease_id: int) -> int:
        """Renew a lease with a request of its own, as stock does."""
        body = LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
        response = await self._request(urls, "POST", "/leases", body, kind=RENEWALS)
        try:
            renewal = LeaseKeepAliveResponse.FromString(response.body)
        except ProtobufDecodeError as error:
            raise PeerHttpError(f"the response of /leases is malformed: {error}") from None
        if lease_id != renewal.ID:
            raise PeerHttpError("the response of /leases is for another lease")
        return renewal.TTL

    async def lease_time_to_live(
        self, urls: Sequence[str], lease_id: int, *, with_keys: bool
    ) -> LeaseTtl:
        request = LeaseInternalRequest(
            LeaseTimeToLiveRequest=LeaseTimeToLiveRequest(ID=lease_id, keys=with_keys)
        )
        body = request.SerializeToString()
        response = await self._request(urls, "POST", "/leases/internal", body, kind="TTLs")
        try:
            ttl = LeaseInternalResponse.FromString(response.body).LeaseTimeToLiveResponse
        except ProtobufDecodeError as error:
            raise PeerHttpError(f"the response of /leases/internal is malformed: {error}") from None
        if lease_id != ttl.ID:
            raise PeerHttpError("the response of /leases/internal is for another lease")
        return LeaseTtl(ttl.grantedTTL, ttl.TTL, tuple(ttl.keys))

    async def database(self, urls: Sequence[str], reason: DefragReason | None) -> DatabaseState:
        response = await self._request(
            urls, "POST", "/kvorum/database", (reason or "").encode(), kind="database"
        )
        try:
            return DatabaseState(**_object(response.body))
        except TypeError as error:
            raise PeerHttpError(f"the response of /kvorum/database is malformed: {error}") from None

    async def _request(
        self,
        urls: Sequence[str],
        method: str,
        path: str,
        body: bytes | Callable[[], bytes] = b"",
        *,
        kind: str = "",
        token: str = "",
    ) -> PeerResponse:
        """Try each URL until one responds. `kind` names the pool; with "" none is used."""
        headers = [
            ("X-Etcd-Cluster-ID", f"{self._options.cluster_id:x}"),
            ("Content-Type", "application/protobuf"),
            *([("Authorization", token)] if token else []),
        ]
        if not urls:
            raise PeerHttpError("the member has no peer URLs")
        request = PeerRequest(method, path, headers, body)
        if kind and len(urls) > 1:  # connected URLs first, or each request would dial a dead one
            urls = sorted(urls, key=lambda url: not self._pool(url, kind).is_connected)
        for url in urls[:-1]:
            with suppress(PeerHttpError):
                return await self._send(url, kind, request)
        return await self._send(urls[-1], kind, request)

    async def _send(self, url: str, kind: str, request: PeerRequest) -> PeerResponse:
        timeout_s = self._timeout_s
        if request.path == VERSION_PATH:  # the leader polls it
            response, _ = await self._poller.request(url, request)
        elif kind and not self._is_closed:
            response = await self._pool(url, kind).request(request)
        else:
            with closing(connection_to(url, self._options, io_timeout_s=timeout_s)) as connection:
                response = await exchange(connection, request, timeout_s)
        if response.status != 200:
            raise PeerRefusedError(response.status, response.text)
        return response

    def _pool(self, url: str, kind: str) -> ConnectionPool:
        if (url, kind) not in self._pools:
            # Members and their URLs come and go.
            self._pools = {key: pool for key, pool in self._pools.items() if not pool.is_unused}
            limit = self._connections_max if kind == RENEWALS else self._connections_max // 2
            self._pools[url, kind] = ConnectionPool(
                url, self._options, connections_max=limit, io_timeout_s=self._timeout_s
            )
        return self._pools[url, kind]


def _object(body: bytes) -> dict[str, Any]:
    try:
        value = json.loads(body)
    except ValueError:
        value = None
    if not isinstance(value, dict):
        raise PeerHttpError("the response is not a JSON object")
    return value
