"""The leader's view of all members' databases, and its requests to defragment them.

Each member reports its sizes on the peer port, and decides by its own flags whether to defragment.
Stock members lack this endpoint. A defragmentation can take minutes, so the leader polls for its
end.
"""

import asyncio
from mmap import PAGESIZE
from typing import Final

from kvorum.cluster.member import Member
from kvorum.cluster.members import Cluster
from kvorum.errors import WireError
from kvorum.mvcc.store import Store
from kvorum.rules.defrag import USAGE_DISARMED
from kvorum.server.interfaces.peers import (
    DatabaseState,
    DefragReason,
    PeerApiClient,
    PeerError,
    PeerRefusedError,
)
from kvorum.server.maintenance.defrag import Defragmenter
from kvorum.server.options import ServerOptions
from kvorum.storage.buckets import KEY

POLL_S_MIN: Final = 0.05
POLL_S_MAX: Final = 1.0
FREE_BYTES_MIN: Final = 100 << 20
FREE_PART_MIN: Final = 0.1
CHANGE_MIN: Final = 0.1
"""A scheduled defragmentation is skipped if free space and change are below all three limits.

Otherwise a rule that always matches (`dbQuotaUsage > 0.7` with that much data) would copy it in
vain. Partly empty pages are not free, so a file that has grown or lost rows since the last
defragmentation counts as changed.
"""


class OwnDatabase:
    """The local member's database."""

    def __init__(self, options: ServerOptions, store: Store, defragmenter: Defragmenter) -> None:
        self._options = options
        self._store = store
        self._defragmenter = defragmenter
        self._task: asyncio.Task[None] | None = None
        self._defragmented_puts = -1
        """The store's count of puts at the last success. It stands still during an alarm."""
        self._defragmented_deletes = 0
        """Its count of compacted rows when that defragmentation began."""
        self._had_room = False
        """`_has_room` after that success."""

    def state(self) -> DatabaseState:
        store = self._store
        return DatabaseState(
            size=store.backend.size(),
            in_use=store.backend.size_in_use(),
            quota=self._options.quota_bytes,
            compacted=0 if store.compactions else store.compact_revision,
            is_busy=self._task is not None or self._defragmenter.is_running,
        )

    def begin(self, reason: DefragReason) -> DatabaseState:
        """Start a defragmentation if this member's flags allow it for this reason."""
        if self._task is None and self._wants(reason):
            self._task = asyncio.ensure_future(self._defragment())
        return self.state()

    def _wants(self, reason: DefragReason) -> bool:
        if reason is not DefragReason.SCHEDULE:
            has_tried = self._defragmented_puts == self._store.counters.puts
            is_futile = reason is DefragReason.FILLED and has_tried and not self._may_gain_room()
            return self._options.kvorum_nospace_auto_recovery and not is_futile
        if self._options.defrag_schedule is None:
            return False
        sizes = self.state().sizes
        free = sizes.size - sizes.in_use
        if not self._has_changed() and free < min(FREE_BYTES_MIN, FREE_PART_MIN * sizes.size):
            return False
        return self._options.defrag_rule.holds(sizes)

    def _has_changed(self) -> bool:
        backend = self._store.backend
        has_grown = backend.size() >= (1 + CHANGE_MIN) * backend.defragmented_bytes
        return has_grown or backend.count(KEY) < (1 - CHANGE_MIN) * backend.defragmented_rows

    def _may_gain_room(self) -> bool:
        """Return whether the deletions since the last success could end the NOSPACE alarm.

        Scattered deletes free no page, and the sizes of their rows are unknown. But each leaves at
        most a page of space that still counts as in use.
        """
        if deletes := self._store.counters.rows_compacted - self._defragmented_deletes:
            return self._has_room(empty_bytes=deletes * PAGESIZE)
        # Nothing was deleted. If there was room after the last success already, and the alarm is
        # active all the same, another copy would end like that one.
        if self._had_room:
            return False
        return self._has_room()

    def _has_room(self, empty_bytes: int = 0) -> bool:
        """Return whether a file of the pages in use, less `empty_bytes`, would end the alarm."""
        sizes = self.state().sizes
        return (sizes.in_use - empty_bytes) / sizes.quota < USAGE_DISARMED

    async def _defragment(self) -> None:
        puts, deletes = self._store.counters.puts, self._store.counters.rows_compacted
        try:
            await self._defragmenter.defragment()
            self._defragmented_puts, self._defragmented_deletes = puts, deletes
            self._had_room = self._has_room()
        except WireError:
            pass  # already logged, and the database is unchanged
        finally:
            self._task = None


class Databases:
    """The databases of all members.

    Args:
        own: the local database.
        queries: the peer API client; None without a network.
    """

    def __init__(
        self, member_id: int, cluster: Cluster, own: OwnDatabase, queries: PeerApiClient | None
    ) -> None:
        self._member_id = member_id
        self._cluster = cluster
        self._own = own
        self._queries = queries
        self._turn = asyncio.Lock()

    async def poll(self) -> dict[Member, DatabaseState | None]:
        """Fetch each member's database state, this member last; None for a stock member.

        Raises:
            PeerError: a member is unreachable.
        """
        members = sorted(
            self._cluster.members(), key=lambda member: (member.id == self._member_id, member.id)
        )
        return dict(zip(members, [await self._request(member) for member in members], strict=True))

    async def defragment(self, member: Member, reason: DefragReason) -> bool:
        """Ask a member to defragment, and wait for it. Returns False if it declines.

        It first waits for any running defragmentation, whoever started that: a client, a previous
        leader or another task.

        Raises:
            PeerError: a member became unreachable.
        """
        async with self._turn:
            await self._wait_idle()
            state = await self._request(member, reason)
            if state is None or not state.is_busy:
                return False
            await self._wait_idle()
            return True

    async def _wait_idle(self) -> None:
        pause_s = POLL_S_MIN
        while any(state is not None and state.is_busy for state in (await self.poll()).values()):
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, POLL_S_MAX)

    async def _request(
        self, member: Member, reason: DefragReason | None = None
    ) -> DatabaseState | None:
        if member.id == self._member_id:
            return self._own.state() if reason is None else self._own.begin(reason)
        if self._queries is None:
            raise PeerError("this member has no peer network")
        try:
            return await self._queries.database(member.peer_urls, reason)
        except PeerRefusedError as error:
            if error.status == 404:
                return None
            raise
