"""In-process clusters with real ports and files, for tests that inspect the members."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from kvorum.embed import Config, Member
from kvorum.proto.raftpb import Entry, HardState
from tests.support.servers import free_port
from tests.support.waiting import async_wait_until

NAMES = ("m1", "m2", "m3")


def member_of(folder: Path, name: str, urls: Mapping[str, str], **more: Any) -> Member:
    """Create member `name` of the cluster whose peer URLs are `urls`."""
    return Member(
        Config(
            name=name,
            data_dir=folder / name,
            listen_client_urls=("http://127.0.0.1:0",),
            listen_peer_urls=(urls[name],),
            initial_advertise_peer_urls=(urls[name],),
            initial_cluster=",".join(f"{one}={url}" for one, url in urls.items()),
            **({"unsafe_no_fsync": True} | more),
        )
    )


def new_url() -> str:
    return f"http://127.0.0.1:{free_port()}"


@contextlib.asynccontextmanager
async def cluster_of_three(folder: Path, **more: Any) -> AsyncIterator[list[Member]]:
    """Start three members and yield them, the leader first."""
    urls = {name: new_url() for name in NAMES}
    members = [member_of(folder, name, urls, **more) for name in NAMES]
    try:
        await asyncio.gather(*(member.start() for member in members))
        await async_wait_until(lambda: any(member.server.node.is_leader() for member in members))
        yield sorted(members, key=lambda member: not member.server.node.is_leader())
    finally:
        await asyncio.gather(*(member.stop() for member in members))


def slow_down(member: Member, sync_s: float) -> None:
    """Delay each fsync of the member's WAL by `sync_s`."""
    save = member.server._disk._save

    def slowly(state: HardState | None, entries: Sequence[Entry], *, must_sync: bool) -> None:
        save(state, entries, must_sync=must_sync)
        if must_sync:
            time.sleep(sync_s)  # on the WAL thread

    member.server._disk._save = slowly
