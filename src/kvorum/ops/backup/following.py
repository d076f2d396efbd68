"""Stores what changes behind a full backup, in pieces of bounded time and size.

The member is asked for its changes only as fast as pieces are stored: while a store is slow or
gone, nothing piles up here, and the member keeps the history. If it is compacted meanwhile, the
place is lost, and a new full backup has to follow.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Final

from kvorum.client import EVERYTHING_AFTER, Client
from kvorum.clock import monotonic_s, unix_ms
from kvorum.datadir.changes import KEY_KIND, LEASE_KIND, encode, encode_time
from kvorum.errors import CompactedError, KvorumError, WireError
from kvorum.lease.lease import Lease
from kvorum.mvcc.keyvalue import encode_tombstone
from kvorum.mvcc.revision import TOMBSTONE_MARK, row_key
from kvorum.ops.backup.apart import apart
from kvorum.ops.backup.catalog import piece_name
from kvorum.ops.backup.figures import Figures
from kvorum.ops.backup.mirroring import in_any
from kvorum.ops.backup.packing import Packer
from kvorum.ops.backup.store import Store
from kvorum.ops.backup.taking import (
    Taken,
    UnprovedError,
    choose_member,
    prove,
    put_proved,
    sha256_of,
)
from kvorum.ops.outcome import OperationError, Say
from kvorum.ops.view import client_of, look
from kvorum.proto.kv_pb2 import Event
from kvorum.proto.rpc_pb2 import WatchResponse
from kvorum.storage.buckets import lease_key

LOOK_S: Final = 1.0
"""How often the member is asked what has changed. So exact are the times of changes."""
SILENCE_S_MAX: Final = 15.0
"""A member that does not tell its changes for so long: perhaps another one does."""
FINISH_S_MAX: Final = 10.0
"""At the end, so long for what has changed and is not stored yet."""
RETRY_S: Final = 1.0
RETRY_S_MAX: Final = 30.0
CHANGES_BYTES_MAX: Final = 1 << 30
"""With more changes behind it, a restore would take long: a new full backup is due."""
LEASES_MAX: Final = 256
"""Of so many new leases in a piece, the member is asked for the time to live."""
LEASE_TTL_S: Final = 60
"""Of a lease that the member did not tell of. Its owner, if there is one, keeps it alive."""


class LostPlaceError(OperationError):
    """The history does not go on from where the changes end."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pace:
    """How changes are cut into pieces, and how often the whole is proved."""

    period_s: float
    size_bytes_max: int
    prove_s: float


class _Open:
    """The piece that is being filled."""

    def __init__(self, first: int) -> None:
        self.first = first
        self.last = 0
        self.begin_ms = self.end_ms = 0
        self.content = bytearray()
        self.leases: set[int] = set()
        self._sub = 0

    @property
    def next_revision(self) -> int:
        return self.last + 1 if self.last else self.first

    def add(self, response: WatchResponse, now_ms: int) -> None:
        """Take the events of a response, as rows of the database."""
        self.begin_ms = self.begin_ms or now_ms
        self.end_ms = now_ms
        self.content += encode_time(now_ms)
        for event in response.events:
            pair = event.kv
            # All changes of one revision come in their order, each with the next sub revision.
            self._sub = self._sub + 1 if pair.mod_revision == self.last else 0
            self.last = pair.mod_revision
            row = row_key(self.last, self._sub)
            if event.type == Event.DELETE:
                self.content += encode(KEY_KIND, row + TOMBSTONE_MARK, encode_tombstone(pair.key))
            else:
                self.content += encode(KEY_KIND, row, pair.SerializeToString())
                if pair.lease:
                    self.leases.add(pair.lease)


class Follower:
    """Keeps the changes behind one full backup until it is ended."""

    def __init__(
        self,
        client: Client,
        stores: Sequence[Store],
        packer: Packer,
        taken: Taken,
        pace: Pace,
        figures: Figures,
        say: Say,
    ) -> None:
        self._client, self._stores, self._packer, self._taken = client, stores, packer, taken
        self._pace, self._figures, self._say = pace, figures, say
        self.next_revision = taken.backup.revision + 1
        self.changes = taken.database.with_name("changes")
        """All that came behind the full backup, not packed: what proofs are made with."""
        self.changes.touch()
        self._known_leases: set[int] = set()
        self._newest_ms = taken.backup.time_ms
        self._ending = asyncio.Event()
        self._finished = False
        self._give_up_s = inf
        self._proved_s = monotonic_s()
        self._proved_revision = taken.backup.revision

    def end(self) -> None:
        """Have `run` store what there is and return."""
        self._give_up_s = monotonic_s() + FINISH_S_MAX
        self._ending.set()

    def discard(self) -> None:
        """Remove what it has in the workplace."""
        shutil.rmtree(self._taken.database.parent, ignore_errors=True)

    async def run(self) -> None:
        """Store changes until `end`.

        Raises:
            LostPlaceError: a new full backup has to be taken, now or because of the size.
        """
        delay_s = RETRY_S
        while not self._is_over():
            try:
                member = choose_member(await look(self._client))
                async with client_of(self._client, member) as source:
                    await self._follow(source)
                delay_s = RETRY_S
            except CompactedError:
                raise LostPlaceError(
                    f"the member has no history from revision {self.next_revision} on any more"
                ) from None
            except LostPlaceError:
                raise
            except (KvorumError, OSError) as error:
                self._figures.failed(error)
                self._say(f"the changes are not followed: {error}; trying again")
                await self._pause(delay_s)
                delay_s = min(2 * delay_s, RETRY_S_MAX)

    def _is_over(self) -> bool:
        """Whether everything is stored after `end`, or the time for that has passed."""
        return self._finished or monotonic_s() > self._give_up_s

    async def _pause(self, seconds: float) -> None:
        if self._ending.is_set():
            await asyncio.sleep(RETRY_S / 4)
            return
        with suppress(TimeoutError):
            await asyncio.wait_for(self._ending.wait(), seconds)

    async def _follow(self, source: Client) -> None:
        """Store what changes on one member; returns at the end, or when it is not up to date."""
        while not self._ending.is_set():
            piece = await self._collect(source)
            if piece.content:
                await self._keep(source, piece)
            elif not await self._is_complete():
                return
            await self._prove(source)
        # What has changed until now.
        until = (await source.maintenance.status()).header.revision
        while self.next_revision <= until and not self._is_over():
            piece = await self._collect(source)
            if piece.content:
                await self._keep(source, piece)
        self._finished = self.next_revision > until

    async def _collect(self, source: Client) -> _Open:
        """Fill a piece for a period, or for less at the end; empty when nothing has changed."""
        piece = _Open(self.next_revision)
        full_s = monotonic_s() + self._pace.period_s
        while await self._read(source, piece):
            left_s = full_s - monotonic_s()
            if left_s <= 0 or self._ending.is_set():
                break
            await self._pause(min(left_s, LOOK_S))
        return piece

    async def _read(self, source: Client, piece: _Open) -> bool:
        """Take what has changed until now; False: the piece is full, or the member is silent.

        A watch that stays would get each change at once, at more cost for the member.
        """
        watcher = source.watch(
            b"\0", EVERYTHING_AFTER, start_revision=piece.next_revision, fragment=True
        )
        try:
            async with asyncio.timeout(SILENCE_S_MAX) as silence, watcher:
                await watcher.wait_created()
                assert watcher.first_response is not None
                newest = watcher.first_response.header.revision
                while piece.next_revision <= newest:
                    if len(piece.content) >= self._pace.size_bytes_max:
                        return False
                    response = await anext(watcher)
                    silence.reschedule(asyncio.get_running_loop().time() + SILENCE_S_MAX)
                    if response.events:
                        self._newest_ms = max(self._newest_ms, unix_ms())  # a clock may be set back
                        piece.add(response, self._newest_ms)
        except TimeoutError:
            return False
        return True

    async def _is_complete(self) -> bool:
        """Whether there really was nothing to store; else another member has to be asked."""
        view = await look(self._client)
        if (
            f"{view.id:x}" != self._taken.backup.cluster_id
            or view.revision < self.next_revision - 1
        ):
            raise LostPlaceError("this is another cluster, or an older state of it")
        if view.revision >= self.next_revision:
            return False
        self._figures.covered(view.revision)
        return True

    async def _keep(self, source: Client, piece: _Open) -> None:
        """Store a piece. While the store fails, nothing else is read."""
        content = bytes(piece.content) + await self._leases(source, piece)
        packed = self.changes.with_name("piece")
        packed.write_bytes(await asyncio.to_thread(self._packer.pack_bytes, content))
        delay_s = RETRY_S
        while True:
            try:
                await apart(self._put, piece, packed)
                break
            except KvorumError as error:
                self._figures.failed(error)
                self._say(f"{error}; trying again")
                if self._ending.is_set():
                    raise
                await self._pause(delay_s)
                delay_s = min(2 * delay_s, RETRY_S_MAX)
        self.next_revision = piece.last + 1
        self._figures.pieces_total += 1
        self._figures.pieces_size_bytes_total += packed.stat().st_size
        self._figures.covered(piece.last)
        self._figures.last_error = ""
        try:
            with self.changes.open("ab") as file:
                file.write(content)
        except OSError as error:
            raise LostPlaceError(f"the changes cannot be proved any more: {error}") from None
        if self.changes.stat().st_size > CHANGES_BYTES_MAX:
            raise LostPlaceError("there are many changes behind the last full backup")

    def _put(self, piece: _Open, packed: Path) -> None:
        name = piece_name(
            self._taken.backup.folder,
            piece.first,
            piece.last,
            piece.begin_ms,
            piece.end_ms,
            sha256_of(packed),
            self._packer.suffix,
        )
        in_any(self._stores, lambda store: put_proved(store, name, packed), self._say)

    async def _leases(self, source: Client, piece: _Open) -> bytes:
        """Records of the leases that the piece is the first to name."""
        new = dict.fromkeys(piece.leases - self._known_leases, LEASE_TTL_S)
        with suppress(WireError):
            for lease_id in list(new)[:LEASES_MAX]:
                granted_s = (await source.leases.time_to_live(lease_id)).grantedTTL
                new[lease_id] = granted_s or LEASE_TTL_S
        self._known_leases.update(new)
        return b"".join(
            encode(LEASE_KIND, lease_key(lease_id), Lease(lease_id, ttl_s).encode())
            for lease_id, ttl_s in new.items()
        )

    async def _prove(self, source: Client) -> None:
        """Now and then, compare the full backup and all changes behind it with the member."""
        revision = self.next_revision - 1
        if revision == self._proved_revision or monotonic_s() - self._proved_s < self._pace.prove_s:
            return
        self._proved_s = monotonic_s()
        try:
            found = await prove(source, self._taken.database, self.changes, revision)
        except UnprovedError as error:
            raise LostPlaceError(str(error)) from None
        if found is not None:
            self._proved_revision = self._figures.proved_revision = revision
