"""Whether a database still fits its quota once stock etcd has defragmented it.

Stock starts on Kvorum's file as it is, but fills the pages of a new one less well.
"""

from array import array
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import batched
from typing import Final

from kvorum.client import EVERYTHING_AFTER, Client
from kvorum.errors import CompactedError, WireError
from kvorum.golang.text import format_size
from kvorum.mvcc.revision import row_key
from kvorum.ops.keys.reader import changes, oldest_revision, read
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.status.cluster_status import ClusterView, MemberView, member_client
from kvorum.ops.status.invocation import Invocation
from kvorum.ops.status.quota import quota_flag, read_quota, sizes_of
from kvorum.ops.upgrade.preflight import PreflightFinding, Unchecked
from kvorum.storage.bbolt import BoltLayout
from kvorum.storage.buckets import KEY
from kvorum.storage.files import Row

QUOTA: Final = "quota"
GROWTH_MAX: Final = 2
"""Two rows of just over half a page take two pages."""
USAGE_MAX: Final = 0.95
"""The estimate leaves out leases, users and free pages, and the cluster must still take writes."""
_EVERYTHING: Final = (b"\0", EVERYTHING_AFTER)
_CHUNK_ROWS: Final = 64


async def check_stock_size(
    invocation: Invocation, view: ClusterView, members: Sequence[MemberView]
) -> list[PreflightFinding]:
    """Return a finding for each member whose file stock's next defragmentation would overfill.

    The keys are read only if the sizes do not rule that out. During NOSPACE nothing blocks, so that
    a migration can always be undone.
    """
    findings, size = [], 0
    for member in members:
        assert member.status is not None
        sizes = sizes_of(member.status, await read_quota(invocation, member))
        if (sizes.in_use or sizes.size) * GROWTH_MAX < USAGE_MAX * sizes.quota:
            continue
        try:
            # Preferably a member that still runs Kvorum, which replays its history in small steps.
            source = min((*members, *view.healthy), key=lambda one: one.is_learner)
            async with member_client(invocation.client, source) as single:
                size = size or await _estimate_size(single)
        except (WireError, OperationError) as error:
            problem = f"the size of the database on stock etcd is unknown: {error}"
            return [Unchecked("", problem, "Make sure that the quota is twice the size in use")]
        if size >= USAGE_MAX * sizes.quota:
            problem = (
                f"stock's next defragmentation would take its database to about"
                f" {format_size(size)}, {size / sizes.quota:.0%} of its quota"
            )
            remedy = f"Restart it with {quota_flag(size)} or more. Or delete keys, and compact"
            blocks = not view.nospace_alarms
            findings.append(PreflightFinding(member.label, problem, remedy, blocks=blocks))
    return findings


async def _estimate_size(client: Client) -> int:
    with suppress(CompactedError):  # the second attempt has a whole interval of compaction
        return size_on_stock(await _read_row_sizes(client))
    return size_on_stock(await _read_row_sizes(client))


async def _read_row_sizes(client: Client) -> Sequence[int]:
    """Return the size of each key at the oldest revision and of each later change, by revision."""
    oldest = await oldest_revision(client, _EVERYTHING)
    kept = [(kv.mod_revision, kv.ByteSize()) async for kv in read(client, _EVERYTHING, oldest)]
    sizes = array("L", (size for _, size in sorted(kept, key=lambda row: row[0])))
    newest = (await client.kv.get(b"\0", count_only=True)).header.revision
    async for event in changes(client, _EVERYTHING, oldest, newest):
        sizes.append(event.kv.ByteSize())
    return sizes


def size_on_stock(row_sizes: Sequence[int]) -> int:
    """Return the size of a file with such rows, in pages that are filled as bbolt fills them."""

    def rows() -> Iterator[list[Row]]:
        for chunk in batched(enumerate(row_sizes, 1), _CHUNK_ROWS, strict=False):
            yield [(row_key(number), bytes(size)) for number, size in chunk]

    return BoltLayout([(KEY.name, rows)]).size_bytes
