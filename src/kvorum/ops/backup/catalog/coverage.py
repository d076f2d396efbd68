"""How much of a running cluster's history a store can restore.

Revisions are comparable only within one history. So a lineage counts only if the cluster's position
can follow it, and the cluster's row at the lineage's last witness is the same or compacted.
The modules `lineage` and `position` define these terms.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass

from kvorum.client import Client
from kvorum.errors import CompactedError
from kvorum.mvcc.keyvalue import encode_tombstone
from kvorum.mvcc.revision import main_of, row_key
from kvorum.ops.backup.catalog.lineage import Lineage, check_continuity
from kvorum.ops.backup.catalog.position import Position
from kvorum.ops.keys.reader import changes
from kvorum.ops.keys.replay_cost import is_replay_costly
from kvorum.proto.kv_pb2 import Event
from kvorum.proto.ranges import prefix_range

ROW_S_MAX = 5.0

ReadRow = Callable[[int], Awaitable[bytes | None]]
"""Returns the cluster's first row of a revision; None if it is gone."""


@dataclass(frozen=True, slots=True)
class Coverage:
    """The result of comparing a store with a cluster."""

    lineage: Lineage | None
    """The lineage that the cluster continues."""
    uncovered: int = 0
    """The number of the cluster's revisions after that lineage's newest restorable one."""
    is_confirmed: bool = False
    """A witness has matched, and not only the position."""
    reason: str = ""
    """Why the cluster does not continue the newest lineage with its ID, if there is one."""


async def find_coverage(
    lineages: Sequence[Lineage], position: Position, read_row: ReadRow
) -> Coverage:
    """Compare lineages, the most recent last, with a position that was read after them."""
    reasons = []
    for lineage in reversed(lineages):
        if lineage.last.cluster_id != position.cluster_id:
            continue
        # Witnesses are checksums of database rows, and a client can read only some of those: the
        # first event of a revision is its first row. So fetch the newest such witness. Passing the
        # current revision as `compacted` makes the check treat all the others as compacted, not as
        # missing.
        revisions = [main_of(row) for row in lineage.witnesses if row == row_key(main_of(row))]
        rows = {}
        if revisions and (newest := max(revisions)) <= position.revision:
            rows[row_key(newest)] = await read_row(newest)
        verdict = check_continuity(lineage, position, rows.get, compacted=position.revision)
        if not verdict.is_diverged:
            return Coverage(lineage, position.revision - lineage.newest, verdict.is_same)
        reasons.append(verdict.reason)
    return Coverage(lineage=None, reason=reasons[0] if reasons else "")


async def read_first_row(client: Client, revision: int) -> bytes | None:
    """Return the first row of a revision; None if it is gone or too far back. Raises WireError."""
    everything = prefix_range(b"")
    with suppress(CompactedError, TimeoutError):
        # A compaction at exactly this revision may have removed some of its rows.
        await client.kv.get(everything[0], revision=revision - 1, count_only=True)
        if await is_replay_costly(client, everything, revision - 1):
            return None
        events = changes(client, everything, revision - 1, revision, ends_there=True)
        async with asyncio.timeout(ROW_S_MAX), aclosing(events):
            async for event in events:
                is_delete = event.type == Event.DELETE
                return encode_tombstone(event.kv.key) if is_delete else event.kv.SerializeToString()
    return None
