"""A member with users."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from kvorum.client import Client, ClientOptions, Watcher, prefix_range
from kvorum.proto.auth_pb2 import Permission
from tests.support.cluster import start_member
from tests.support.servers import Server

DEADLINE_S = 60.0


@asynccontextmanager
async def member_with_users(kind: str, *more: str) -> AsyncIterator[tuple[Server, Client]]:
    """A member, and a client of its root; `ann` may read and write what begins with `a`."""
    with start_member(kind, "--bcrypt-cost=4", *more) as server:
        async with client_of(server, "root") as root:
            auth = root.auth
            await auth.user_add("root", "pw")
            await auth.user_add("ann", "pw")
            await auth.role_add("r")
            await auth.role_grant_permission("r", Permission.READWRITE, *prefix_range(b"a"))
            await auth.user_grant_role("ann", "r")
            await auth.role_add("root")
            await auth.user_grant_role("root", "root")
            await auth.enable()
            yield server, root


def client_of(server: Server, user: str) -> Client:
    options = ClientOptions(timeout_s=DEADLINE_S)  # a busy machine is no failure here
    return Client([server.target], user=user, password="pw", options=options)


def ann(server: Server) -> Client:
    return client_of(server, "ann")


async def next_value(watcher: Watcher) -> bytes:
    """Of the next event."""
    async with asyncio.timeout(DEADLINE_S):
        while True:
            response = await anext(watcher)
            if response.events:
                return response.events[0].kv.value
