"""Starts a member on what a power cut has left, and looks for what it had promised.

This runs in a process of its own: a start that crashes is to fail a test and not to end it.
"""

import asyncio
import logging
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kvorum.client import Client
from kvorum.embed import Config, Member
from kvorum.mvcc.restore import build_index
from tests.robustness.power_loss.small_segments import use_small_segments
from tests.support.waiting import async_wait_until

START_S = 60.0
FILLING = (0, 10, 300, 2200, 3000, 6300, 9000)  # whole, and with one or two tails
ANY_PORT = ("http://127.0.0.1:0",)


@dataclass(frozen=True, slots=True)
class Promised:
    """What clients had been told when the power failed."""

    counts: dict[bytes, int]
    """Of the newest value of each key; a later one may be there."""
    revision: int


def value_of(count: int) -> bytes:
    return b"%08d" % count + b"x" * FILLING[count % len(FILLING)]


def problem_of(folder: Path, settings: dict[str, Any], promised: Promised) -> str:
    """What is wrong with a start on the data directory `folder`; empty: nothing is."""
    logging.disable()
    use_small_segments()
    config = Config(
        data_dir=folder, listen_client_urls=ANY_PORT, listen_peer_urls=ANY_PORT, **settings
    )
    try:
        return asyncio.run(_problem_of(config, promised))
    except Exception as error:
        return f"{type(error).__name__}: {error}"


async def _problem_of(config: Config, promised: Promised) -> str:
    async with (
        asyncio.timeout(START_S),
        Member(config) as member,
        Client(member.client_urls) as client,
    ):
        response = await client.kv.get(b"\0", b"\0")
        values = {kv.key: kv.value for kv in response.kvs}
        for key, count in promised.counts.items():
            value = values.get(key, b"")
            if int(value[:8] or 0) < count:
                return f"{key!r} is {value[:8]!r}, and {count} was acknowledged"
            if value != value_of(int(value[:8])):
                return f"{key!r} has a value that nobody wrote"
        if response.header.revision < promised.revision:
            return f"revision {response.header.revision} is less than {promised.revision}"
        await client.kv.put(b"after", b"the power cut")
        store = member.server.state.store
        await async_wait_until(lambda: not store.compactions, "the compaction does not resume")
        store.backend.commit()
        if dict(store.index.items()) != build_index(store.backend).index.records:
            return f"the index, saved up to {store.saved_revision}, is not that of the rows"
    return ""
