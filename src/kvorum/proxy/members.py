"""The proxy's MemberList, which returns proxies so that syncing clients keep using them.

With `--resolver-prefix`, each proxy registers itself under that prefix with a leased key, and lists
the others.

Source: etcd client/v3/naming (the key's value); observed on stock 3.5.1 and 3.6.
"""

import asyncio
import json
import socket
from contextlib import suppress
from typing import Any, Final

from kvorum.client.client import Client
from kvorum.errors import WireError
from kvorum.logs.logger import Logger
from kvorum.proto.ranges import prefix_end
from kvorum.proto.rpc_pb2 import Member, MemberListResponse
from kvorum.proxy.connections import Caller

RETRY_DELAY_S: Final = 1.0


class Members:
    """Registers this proxy and serves MemberList.

    Args:
        client: The proxy's own upstream client.
        address: `--advertise-client-url`. If empty, clients see the real members.
        prefix: `--resolver-prefix`, including the namespace. If empty, there is no registration.
        ttl_s: The TTL of the registration.
    """

    def __init__(
        self, client: Client, address: str, prefix: bytes, ttl_s: int, log: Logger
    ) -> None:
        self._client = client
        self._address = address
        self._prefix = prefix + b"/" if prefix else b""
        self._ttl_s = ttl_s
        self._log = log
        self._task: asyncio.Task[None] | None = None

    @property
    def hides_cluster(self) -> bool:
        return bool(self._address)

    def start(self) -> None:
        """Keep this proxy registered, if a prefix is set."""
        if self._prefix:
            self._task = asyncio.create_task(self._register(), name="kvorum-proxy-register")

    async def stop(self) -> None:
        """Deregister this proxy."""
        if self._task is not None:
            self._task.cancel()
            with suppress(asyncio.CancelledError):
                await self._task

    async def _register(self) -> None:
        metadata = json.dumps({"name": socket.gethostname()}, separators=(",", ":"))
        value = {"Op": 0, "Addr": self._address, "Metadata": metadata}  # 0 is etcd's `Add`
        text = json.dumps(value, separators=(",", ":")).encode()
        while True:
            try:
                async with self._client.session(ttl_s=self._ttl_s) as session:
                    key = self._prefix + self._address.encode()
                    await self._client.kv.put(key, text, lease=session.lease_id)
                    self._log.info(
                        "registered session with lease", addr=self._address, lease_ttl=self._ttl_s
                    )
                    await session.wait_done()
                self._log.warn("session expired; possible network partition or server restart")
            except WireError as error:
                self._log.warn("failed to register the proxy; retrying", error=error)
            await asyncio.sleep(RETRY_DELAY_S)

    async def handle(self, caller: Caller, request: Any, raw: bytes) -> bytes:
        """Answer MemberList with the registered proxies, or else with this one."""
        members = await self._registered() if self._prefix else []
        if not members:
            members = [Member(name=socket.gethostname(), clientURLs=[self._address])]
        return MemberListResponse(members=members).SerializeToString()

    async def _registered(self) -> list[Member]:
        found = await self._client.kv.get(self._prefix, prefix_end(self._prefix))
        members = []
        for kv in found.kvs:
            with suppress(ValueError, KeyError, TypeError):  # not a registration
                value = json.loads(kv.value)
                name = json.loads(value["Metadata"])["name"]
                members.append(Member(name=name, clientURLs=[value["Addr"]]))
        return members
