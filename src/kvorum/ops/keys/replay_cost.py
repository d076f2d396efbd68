"""Whether a watch from an old revision would burden a member.

To send the next 1,000 revisions, stock etcd loads all that remain, of every key, and delays writes
meanwhile. So its memory grows by about twice their size, and its work with their square. Kvorum
reads them in small steps.

Source: server/storage/mvcc/watchable_store.go of 3.6, `syncWatchers`.
"""

import asyncio
from contextlib import suppress
from typing import Final

from kvorum.client import Client
from kvorum.errors import WireError
from kvorum.ops.keys.pager import PAGE_KEYS, Range
from kvorum.ops.keys.reader import oldest_revision
from kvorum.ops.operation.errors import ProgressCallback
from kvorum.ops.status.implementation import STOCK, implementation_of

REVISIONS_MAX: Final = 10_000
BYTES_MAX: Final = 16 << 20
COST: Final = "stock etcd loads all of it into memory, and delays writes meanwhile"


async def is_replay_costly(client: Client, keys: Range, since: int = 0) -> bool:
    """Return whether to avoid a watch from the revision `since`; by default, from the oldest."""
    oldest = await oldest_revision(client, keys)
    now = (await client.kv.get(keys[0], count_only=True)).header.revision
    revisions = now - max(since, oldest)
    if revisions <= PAGE_KEYS:
        return False
    with suppress(WireError):  # Status may need the root role
        status = await client.maintenance.status()
        # No member reports the size of its history, so all of its database counts as that.
        size_bytes = (status.dbSizeInUse or status.dbSize) * revisions / (now - oldest)
        if revisions <= REVISIONS_MAX and size_bytes <= BYTES_MAX:
            return False
    probes = (implementation_of(client, endpoint) for endpoint in client.endpoints)
    return STOCK in await asyncio.gather(*probes)


async def warn_of_replay(
    client: Client, keys: Range, report: ProgressCallback | None, since: int = 0
) -> None:
    if report and await is_replay_costly(client, keys, since):
        report(f"warning: this reads the history, which may be long; {COST}")
