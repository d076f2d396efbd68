"""The client of the peer HTTP API. Each request tries a member's URLs in turn.

Source: docs/facts/peer.md, "Endpoints" and "Bootstrap and join".
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from typing import Any, Final

from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.peer.http import HeaderList, PeerHttpError, PeerResponse
from kvorum.peer.options import PeerOptions
from kvorum.peer.pipeline import connection_to
from kvorum.peer.pool import ConnectionPool
from kvorum.proto.lease_pb2 import LeaseInternalRequest, LeaseInternalResponse
from kvorum.proto.rpc_pb2 import (
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest,
)
from kvorum.server.interfaces.clients import LeaseTtl
from kvorum.server.interfaces.peers import DatabaseState, DefragReason, PeerRefusedError

REQUEST_TIMEOUTS: Final = 5
"""A request's total deadline, in I/O timeouts: a peer that trickles bytes must not block startup.
"""


class HttpPeerApiClient:
    """Implements `PeerApiClient`.

    Methods raise `PeerHttpError` if no URL is reachable, and `PeerRefusedError` for an error
    status.
    """

    def __init__(self, options: PeerOptions, *, timeout_s: float) -> None:
        self._options = options
        self._timeout_s = timeout_s
        self._pool = ConnectionPool(options, io_timeout_s=timeout_s)

    def close(self) -> None:
        """Close the pooled connections."""
        self._pool.close()

    async def members(self, urls: Sequence[str]) -> tuple[int, list[dict[str, Any]]]:
        """Fetch the cluster ID and the members' JSON records (`id`, `peerURLs`, …)."""
        response = await self._request(urls, "GET", "/members")
        try:
            cluster_id = int(response.headers["x-etcd-cluster-id"], 16)
            members = json.loads(response.body)
        except (KeyError, ValueError):
            raise PeerHttpError("the response of /members is malformed") from None
        if not isinstance(members, list) or not all(isinstance(member, dict) for member in members):
            raise PeerHttpError("the response of /members is not a list of members")
        return cluster_id, members

    async def versions(self, urls: Sequence[str]) -> dict[str, str]:
        """Fetch `/version`: `etcdserver` and `etcdcluster`."""
        value = _object((await self._request(urls, "GET", "/version")).body)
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
        await self._request(urls, "POST", f"/members/promote/{member_id}", token=token)

    async def hash_kv(self, urls: Sequence[str], revision: int) -> dict[str, Any]:
        """Fetch `hash`, `compact_revision`, `hash_revision` and `header`. Zeros are omitted."""
        body = json.dumps({"revision": revision}).encode()
        return _object((await self._request(urls, "GET", "/members/hashkv", body)).body)

    async def lease_renew(self, urls: Sequence[str], lease_id: int) -> int:
        """Renew a lease on the leader. Returns the TTL in seconds."""
        body = LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
        response = await self._request(urls, "POST", "/leases", body, is_frequent=True)
        try:
            return LeaseKeepAliveResponse.FromString(response.body).TTL
        except ProtobufDecodeError as error:
            raise PeerHttpError(f"the response of /leases is malformed: {error}") from None

    async def lease_time_to_live(
        self, urls: Sequence[str], lease_id: int, *, with_keys: bool
    ) -> LeaseTtl:
        request = LeaseInternalRequest(
            LeaseTimeToLiveRequest=LeaseTimeToLiveRequest(ID=lease_id, keys=with_keys)
        )
        body = request.SerializeToString()
        response = await self._request(urls, "POST", "/leases/internal", body, is_frequent=True)
        try:
            ttl = LeaseInternalResponse.FromString(response.body).LeaseTimeToLiveResponse
        except ProtobufDecodeError as error:
            raise PeerHttpError(f"the response of /leases/internal is malformed: {error}") from None
        return LeaseTtl(ttl.grantedTTL, ttl.TTL, tuple(ttl.keys))

    async def database(self, urls: Sequence[str], reason: DefragReason | None) -> DatabaseState:
        response = await self._request(
            urls, "POST", "/kvorum/database", (reason or "").encode(), is_frequent=True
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
        body: bytes = b"",
        *,
        is_frequent: bool = False,
        token: str = "",
    ) -> PeerResponse:
        """Send a request to each URL until one responds. `is_frequent` uses a pooled connection."""
        headers = [
            ("X-Etcd-Cluster-ID", f"{self._options.cluster_id:x}"),
            ("Content-Type", "application/protobuf"),
            *([("Authorization", token)] if token else []),
        ]
        send = self._pool.request if is_frequent else self._request_once
        for count, url in enumerate(urls, 1):
            # No variable keeps an error: with its traceback, that would be a reference cycle.
            try:
                async with asyncio.timeout(REQUEST_TIMEOUTS * self._timeout_s):
                    response = await send(url, method, path, headers, body)
            except TimeoutError:
                if count == len(urls):
                    raise PeerHttpError(f"{url}: the request timed out") from None
                continue
            except PeerHttpError:
                if count == len(urls):
                    raise
                continue
            if response.status == 200:
                return response
            raise PeerRefusedError(response.status, response.text)
        raise PeerHttpError("the member has no peer URLs")

    async def _request_once(
        self, url: str, method: str, path: str, headers: HeaderList, body: bytes
    ) -> PeerResponse:
        connection = connection_to(url, self._options, io_timeout_s=self._timeout_s)
        try:
            return await connection.request(method, path, headers, body)
        finally:
            connection.close()


def _object(body: bytes) -> dict[str, Any]:
    try:
        value = json.loads(body)
    except ValueError:
        value = None
    if not isinstance(value, dict):
        raise PeerHttpError("the response is not a JSON object")
    return value
