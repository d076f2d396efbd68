"""The load from which gcc learns which paths of the compiled modules are hot.

Three embedded members get the requests of API servers. They share this process, because a profile
is written at exit, and a member's own process ends by a signal.
"""

import asyncio
import logging
import socket
import tempfile
from contextlib import AsyncExitStack, ExitStack
from random import Random

import uvloop

from kvorum.client import Client, ClientOptions, compare_mod, op_get, op_put
from kvorum.embed import Config, Member
from kvorum.proto.ranges import prefix_range

WORKERS, REQUESTS, OBJECTS = 48, 250, 100
VALUE_BYTES = (500, 800, 4000, 8000)
REGISTRY = prefix_range(b"/registry/")
OPTIONS = ClientOptions(timeout_s=60)


async def control(client: Client, number: int) -> None:
    """Update, get and list the objects of one namespace."""
    rng, prefix = Random(number), b"/registry/pods/ns-%d/" % number
    revisions: dict[bytes, int] = {}
    lease = (await client.leases.grant(3600)).ID if number % 8 == 1 else 0
    for _ in range(REQUESTS):
        key, share = prefix + b"object-%d" % rng.randrange(OBJECTS), rng.random()
        if share < 0.55:
            put = op_put(key, rng.randbytes(VALUE_BYTES[number % 4]), lease=lease)
            txn = client.kv.txn().when(compare_mod(key, "=", revisions.get(key, 0))).then(put)
            revisions[key] = (await txn.orelse(op_get(key)).commit()).header.revision
        elif share < 0.6:
            await client.kv.put(key + b"/status", b"ready")
        elif share < 0.97:
            await client.kv.get(key)
        elif share < 0.98:
            revisions.pop(key, None)
            await client.kv.delete(key)
        else:
            await client.kv.get(*prefix_range(prefix), limit=500)


async def watch(client: Client, first: int) -> None:
    """Read all events from revision `first` on, up to the key `end`."""
    async with client.watch(*REGISTRY, start_revision=first, prev_kv=True) as watcher:
        async for response in watcher:
            if any(event.kv.key == b"/registry/end" for event in response.events):
                return


def reserve_port(stack: ExitStack) -> int:
    """Return a port that a member can listen on, and that the kernel gives to no other socket."""
    holder = stack.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return int(holder.getsockname()[1])


def configs(directory: str, stack: ExitStack) -> list[Config]:
    urls = {f"m{n}": f"http://127.0.0.1:{reserve_port(stack)}" for n in range(3)}
    return [
        Config(
            name=name,
            data_dir=f"{directory}/{name}",
            listen_client_urls=("http://127.0.0.1:0",),
            listen_peer_urls=(url,),
            initial_advertise_peer_urls=(url,),
            initial_cluster=",".join(f"{name}={url}" for name, url in urls.items()),
            election_timeout_ms=5000,
        )
        for name, url in urls.items()
    ]


async def train(members_configs: list[Config], *, is_restart: bool) -> None:
    async with AsyncExitStack() as stack:
        members = await asyncio.gather(
            *map(stack.enter_async_context, map(Member, members_configs))
        )
        clients = [
            await stack.enter_async_context(Client(member.client_urls, options=OPTIONS))
            for member in members
        ]
        kv = clients[0].kv
        if is_restart:
            await kv.compact((await kv.get(*REGISTRY)).header.revision, physical=True)
            return
        async with asyncio.TaskGroup() as watches:
            for client in clients:
                watches.create_task(watch(client, 1))
            await asyncio.gather(*(control(clients[n % 3], n) for n in range(WORKERS)))
            await kv.put(b"/registry/end", b"")
        await watch(clients[0], 1)


def main() -> None:
    logging.disable(logging.WARNING)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        members_configs = configs(directory, stack)
        uvloop.run(train(members_configs, is_restart=False))
        uvloop.run(train(members_configs, is_restart=True))


if __name__ == "__main__":
    main()
