"""What the peer protocol may ask of a member: all that `peer` knows of it are these Protocols."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Protocol

from kvorum.proto.raftpb import Message
from kvorum.rules.defrag import Sizes
from kvorum.server.interfaces.clients import LeaseLife


class RemovedSenderError(Exception):
    """A message comes from a member that was removed from the cluster."""


class WrongTargetError(Exception):
    """A message is for another member."""


class PeerError(Exception):
    """Another member could not be asked, or did not do what it was asked. The text says why."""


class PeerRefusedError(PeerError):
    """Another member answered, with an HTTP status that is an error."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status
        self.text = text


class DefragReason(StrEnum):
    """Why the leader wants a database to be written anew."""

    SCHEDULE = "schedule"
    FULL = "full"


@dataclass(frozen=True, slots=True)
class DatabaseState:
    """How large a member's database is, in bytes, and what is done to it."""

    size: int
    in_use: int
    quota: int
    """0: it may grow as it likes."""
    compacted: int
    """Up to which revision, -1: none; 0: a compaction is at work."""
    is_busy: bool
    """It is being written anew."""

    @property
    def sizes(self) -> Sizes:
        return Sizes(size=self.size, in_use=self.in_use, quota=self.quota or math.inf)


class SnapshotBytes(Protocol):
    """A database on its way to another member."""

    message: Message
    """What to send before it: the message that was asked for, at the index of this database."""
    size_bytes: int

    def __aiter__(self) -> AsyncIterator[bytes]: ...


class RaftPort(Protocol):
    """Messages of raft, and what becomes of them."""

    def process(self, message: Message) -> None:
        """Take a message of another member.

        Raises:
            RemovedSenderError, WrongTargetError: it is not for this member to take.
        """
        ...

    def is_removed(self, member_id: int) -> bool: ...
    def is_member(self, member_id: int) -> bool: ...
    def report_unreachable(self, member_id: int) -> None:
        """A message to this member was lost."""
        ...

    def report_disconnected(self, member_id: int) -> None:
        """The connection to this member broke."""
        ...

    def report_snapshot(self, member_id: int, *, ok: bool) -> None:
        """Whether a snapshot has arrived at this member."""
        ...

    def removed_from_cluster(self) -> None:
        """Another member says that this one was removed: it stops."""
        ...

    def snapshot_bytes(self, message: Message) -> AbstractAsyncContextManager[SnapshotBytes]:
        """The database that belongs to a message with a snapshot, in bbolt's format."""
        ...

    async def receive_snapshot(self, message: Message, path: str) -> None:
        """Take a snapshot whose database has come whole, as the file `path`; it is moved away.

        Raises:
            RemovedSenderError, WrongTargetError
            OSError, CorruptionError: it cannot be kept, or it is not what it should be.
        """
        ...

    def snapshot_folder(self) -> str:
        """Where the database of a snapshot is put while it comes."""
        ...


class PeerInfoPort(Protocol):
    """What one member asks another besides raft."""

    def members(self) -> list[dict[str, Any]]: ...
    def versions(self) -> dict[str, str]: ...
    def downgrade_enabled(self) -> bool: ...

    async def promote(self, member_id: int, token: bytes | None) -> None:
        """Make a learner a voter; a member that does not lead asks the one that does.

        While authentication is enabled, `token` must belong to a user with the role root.
        """
        ...

    async def hash_kv_here(self, revision: int) -> tuple[int, int, int, int]:
        """Current revision, hash, compaction revision, revision that was hashed."""
        ...

    async def lease_renew_here(self, lease_id: int) -> int:
        """Renew a lease; this member must lead. Returns the TTL in seconds.

        Raises:
            LeaseNotFoundError, NotLeaderError
        """
        ...

    async def lease_time_to_live_here(self, lease_id: int, *, with_keys: bool) -> LeaseLife:
        """What is left of a lease; this member must lead."""
        ...

    def database(self, reason: DefragReason | None) -> DatabaseState:
        """How large the database is; given a reason, it is written anew if this member wants it."""
        ...


class PeerTransportPort(Protocol):
    """What the server asks of the peer protocol."""

    def send(self, messages: list[Message]) -> None: ...
    def flush(self) -> None:
        """Let what was sent leave now: this turn of the loop is going to be a long one."""
        ...

    def send_beside(self, messages: list[Message]) -> None:
        """As `send`, from another thread with a running loop, while the member's own is held."""
        ...

    def add_peer(self, member_id: int, urls: Sequence[str]) -> None: ...
    def add_remote(self, member_id: int, urls: Sequence[str]) -> None:
        """A member that is not known by the log yet: only sent to."""
        ...

    def update_peer(self, member_id: int, urls: Sequence[str]) -> None: ...
    def remove_peer(self, member_id: int) -> None: ...
    def active_since(self, member_id: int) -> float | None:
        """Since when the member has been connected, by the monotonic clock; None: it is not."""
        ...

    def stop(self) -> None: ...


class NoPeers:
    """The transport of a member that is alone."""

    def send(self, messages: list[Message]) -> None:
        assert not messages, messages

    def send_beside(self, messages: list[Message]) -> None:
        """There is no way to anybody."""

    def flush(self) -> None:
        """There is nothing."""

    def add_peer(self, member_id: int, urls: Sequence[str]) -> None:
        """There is no way to one."""

    add_remote = update_peer = add_peer

    def remove_peer(self, member_id: int) -> None:
        """There was none."""

    def active_since(self, member_id: int) -> float | None:
        return None

    def stop(self) -> None:
        """There is nothing to stop."""


class PeerQueriesPort(Protocol):
    """Questions to other members, at any of their peer URLs. All raise `PeerError`."""

    async def members(self, urls: Sequence[str]) -> tuple[int, list[dict[str, Any]]]: ...
    async def versions(self, urls: Sequence[str]) -> dict[str, str]: ...
    async def downgrade_enabled(self, urls: Sequence[str]) -> bool: ...
    async def promote(self, urls: Sequence[str], member_id: int, token: str) -> None:
        """Have the leader make a learner a voter. `token`: of root, where it matters who asks."""
        ...

    async def hash_kv(self, urls: Sequence[str], revision: int) -> dict[str, Any]: ...
    async def lease_renew(self, urls: Sequence[str], lease_id: int) -> int: ...
    async def lease_time_to_live(
        self, urls: Sequence[str], lease_id: int, *, with_keys: bool
    ) -> LeaseLife: ...
    async def database(self, urls: Sequence[str], reason: DefragReason | None) -> DatabaseState:
        """See `PeerInfoPort`. A stock member refuses with the status 404."""
        ...

    def close(self) -> None:
        """Ask nothing more."""
        ...


class Network(Protocol):
    """How a server gets its ways to the other members."""

    @property
    def queries(self) -> PeerQueriesPort: ...

    def connect(self, port: RaftPort) -> PeerTransportPort:
        """The transport that feeds `port`."""
        ...
