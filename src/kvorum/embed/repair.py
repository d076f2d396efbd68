"""The repair: a member whose database is damaged takes a peer's, and keeps its WAL.

This module decides when, and from whom. `peer.copies` has the transfer, `datadir.repair` the
installation, and `Member` the restart between them. A member that can still run fetches while it
serves and votes. One that has met the damage at a start, in apply or in a commit is stopped anyway.

See docs/internals/repair.md.
"""

import asyncio
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kvorum.cluster.ids import hex_id
from kvorum.cluster.member import Member
from kvorum.config.config import Config
from kvorum.datadir.raft_state import read_raft_state
from kvorum.datadir.repair import (
    MARKER,
    OtherHistoryError,
    UnfitCopyError,
    install_copy,
    last_repair_unix_s,
    wal_start,
)
from kvorum.datadir.stored_state import TEMP_PREFIX
from kvorum.embed.network import peer_options
from kvorum.embed.tls import Security
from kvorum.errors import KvorumError
from kvorum.files.durable import discard
from kvorum.logs.logger import Logger
from kvorum.mvcc.restore import StoredIndex
from kvorum.peer.copies import CopyInbox, fetch_state
from kvorum.peer.options import PeerOptions
from kvorum.proto.etcdserver_pb2 import Metadata
from kvorum.proto.raftpb import Snapshot
from kvorum.runtime.clock import monotonic_s, unix_ms
from kvorum.runtime.shutdown import run_to_completion
from kvorum.server.interfaces.metrics import Values
from kvorum.server.interfaces.peers import PeerError, PeerRefusedError, RepairState
from kvorum.server.server import EtcdServer
from kvorum.server.snapshots.receiver import open_received, remove_partial
from kvorum.storage.damage import DamageError
from kvorum.wal.reader import read_metadata

PAUSE_S: Final = 24 * 3600
"""A disk that damages the database twice in this time is left to the operator."""
ASK_S_MAX: Final = 30.0
"""How long a stopped member asks. A transfer that has begun may take longer."""
RETRY_S: Final = 1.0
SPARE_BYTES: Final = 256 << 20
"""What a download leaves free, for the WAL."""
DOWNLOAD: Final = f"{TEMP_PREFIX}.download"


class ObstacleError(KvorumError):
    """Why the database cannot be repaired now."""


class Copy(NamedTuple):
    """A peer's database, validated and durable as `DOWNLOAD`."""

    sender: Member
    snapshot: Snapshot
    term: int
    """The sender's current term."""
    stored: StoredIndex


class Repair:
    """The repairs of one member, across the restarts of its server."""

    def __init__(self, config: Config, security: Security, log: Logger) -> None:
        self.inbox = CopyInbox(log, self._forget_obstacle)
        self._config = config
        self._security = security
        self._log = log
        self._obstacle = ""
        """Why the last attempt has failed; empty while a transfer is under way."""
        self._logged_s = 0.0
        self._contradicting: set[int] = set()
        """Peers with another history. Each of their copies would cost a restart in vain."""

    def metrics_of(self, server: EtcdServer, repaired_unix_s: float) -> Values:
        is_damaged = server.maintenance.damage.is_known
        disk = (str(self._config.snap_path / "db"),)
        return {
            "kvorum_db_repairing": int(is_damaged and not self._obstacle),
            "kvorum_db_last_repair_timestamp_seconds": {disk: repaired_unix_s},
        }

    # A running member.

    async def wait_needed(self, server: EtcdServer) -> Copy | BaseException:
        """Return a copy for which the member should restart, or else its fatal error."""
        fetching = asyncio.ensure_future(self._fetch_once_damaged(server))
        try:
            await asyncio.wait((fetching, server.failed), return_when=asyncio.FIRST_COMPLETED)
        finally:
            fetching.cancel()
            await run_to_completion(asyncio.wait((fetching,)))
        return (server.failed.done() and server.failed.exception()) or fetching.result()

    async def _fetch_once_damaged(self, server: EtcdServer) -> Copy:
        damage = server.maintenance.damage
        while True:
            if not damage.is_known:
                self._forget_obstacle()
                await damage.found.wait()
            started_s = monotonic_s()
            try:
                return await self._fetch_while_serving(server)
            except (ObstacleError, OSError) as obstacle:
                self._report(obstacle)
            await asyncio.sleep(max(RETRY_S, monotonic_s() - started_s))

    async def _fetch_while_serving(self, server: EtcdServer) -> Copy:
        cluster, snap_dir = server.state.cluster, server.directories.snap
        options = peer_options(self._config, self._security, server.member_id, cluster.id)
        peers = [member for member in cluster.members() if member.id != server.member_id]
        peers.sort(key=lambda member: member.id == server.node.leader_id())  # spare the leader
        await asyncio.to_thread(self._check_allowed, peers, snap_dir)
        await _check_quorum_without_us(server, options)
        # The WAL must still begin at or before the copy's index when the member stops. So
        # `hold` suspends Raft snapshots, and returns the last one's index, the least for a copy.
        index_min = server.snapshotter.hold()  # after a success, the restart ends the hold
        try:
            copy = await self._fetch(peers, options, snap_dir, index_min)
            await _check_quorum_without_us(server, options)
            if not server.maintenance.damage.is_known:
                raise ObstacleError("the damage has gone meanwhile")
        except BaseException:
            server.snapshotter.release()
            discard(snap_dir / DOWNLOAD)
            raise
        return copy

    # A member that has failed, or is stopped.

    async def peers_after(self, error: BaseException) -> list[Member]:
        """Return the peers to ask for a copy. Raises `error` unless a repair may remedy it."""
        if (damage := _damage_in(error)) is None:
            raise error
        config = self._config
        self._log.error("the database is damaged", path=str(damage.path), error=damage.reason)
        try:
            state = await asyncio.to_thread(read_raft_state, config.data_path, config.wal_path)
            # Not the database's members, which may be what is damaged.
            own_id = self._stored_options().member_id
            peers = [member for member in state.members if member.id != own_id]
            self._check_allowed(peers, config.snap_path)
        except (KvorumError, OSError) as obstacle:
            self._report(obstacle)
        else:
            return peers
        raise error

    async def replace_from(self, peers: Sequence[Member]) -> StoredIndex | None:
        """Replace the stopped member's database. Returns its key index, or None without a copy."""
        config, options = self._config, self._stored_options()
        start = await asyncio.to_thread(wal_start, config.wal_path, config.snap_path)
        remove_partial(config.snap_path)  # the download of a killed start takes the room
        end_s = monotonic_s() + ASK_S_MAX
        while monotonic_s() < end_s:
            try:
                copy = await self._fetch(peers, options, config.snap_path, start.index)
                if stored := await self.install(copy):
                    return stored
            except ObstacleError as obstacle:
                self._report(obstacle)
            await asyncio.sleep(RETRY_S)
        return None

    async def install(self, copy: Copy) -> StoredIndex | None:
        """Put a copy in place. Returns its key index, or None if it does not fit the WAL."""
        config, sender = self._config, hex_id(copy.sender.id)
        path = config.snap_path / DOWNLOAD
        installing = asyncio.to_thread(
            install_copy, config.wal_path, config.snap_path, path, copy.snapshot, copy.term
        )
        try:
            await run_to_completion(installing)
        except UnfitCopyError as error:
            if isinstance(error, OtherHistoryError):
                self._contradicting.add(copy.sender.id)
            self._log.warn("refused a peer's database", peer=sender, error=error)
            return None
        finally:
            discard(path)
        self._log.warn(
            "replaced the damaged database with a peer's",
            path=str(config.snap_path / "db"),
            peer=sender,
            index=copy.snapshot.metadata.index,
            remedy="check the disk",
        )
        return copy.stored

    def _stored_options(self) -> PeerOptions:
        """Return the peer options with the IDs in the WAL, for a member that is stopped."""
        ids = Metadata.FromString(read_metadata(self._config.wal_path))
        return peer_options(self._config, self._security, ids.NodeID, ids.ClusterID)

    # Both.

    def _check_allowed(self, peers: Sequence[Member], snap_dir: Path) -> None:
        if self._config.force_new_cluster:
            raise ObstacleError("--force-new-cluster is set")
        if not peers:
            raise ObstacleError("the cluster has no other member")
        if abs(unix_ms() / 1000 - last_repair_unix_s(snap_dir)) < PAUSE_S:
            raise ObstacleError(
                "it was repaired less than a day ago, so the disk is probably failing. Replace the"
                f" disk, or delete {snap_dir / MARKER} to allow another repair"
            )

    async def _fetch(
        self, peers: Sequence[Member], options: PeerOptions, snap_dir: Path, index_min: int
    ) -> Copy:
        """Download the database of the first peer that gives one. Raises ObstacleError."""
        reasons: list[str] = []
        for peer in peers:
            try:
                return await self._fetch_from(peer, options, snap_dir / DOWNLOAD, index_min)
            except PeerRefusedError as error:
                is_older = error.status == 404
                reason = "it is stock etcd, or Kvorum before 0.11.0" if is_older else error.text
            except (PeerError, KvorumError, OSError) as error:
                reason = str(error)
            reasons.append(f"{peer.name or hex_id(peer.id)}: {reason}")
        raise ObstacleError(f"no peer has given a copy ({'; '.join(reasons)})")

    async def _fetch_from(
        self, peer: Member, options: PeerOptions, path: Path, index_min: int
    ) -> Copy:
        if peer.id in self._contradicting:
            raise ObstacleError("its history contradicts this member's Raft log")
        url, _ = await _reach(peer, options)
        discard(path)
        room_bytes = max(0, shutil.disk_usage(path.parent).free - SPARE_BYTES)
        try:
            message = await self.inbox.download(url, options, path, index_min, room_bytes)
            assert message.snapshot is not None
            received = await open_received(path, message.snapshot, fsync=True)
        except BaseException:
            discard(path)
            raise
        received.engine.close()
        return Copy(peer, message.snapshot, message.term, received.stored)

    def _forget_obstacle(self) -> None:
        self._obstacle = ""

    def _report(self, obstacle: Exception) -> None:
        """Log a new reason, but not each change of a number in it."""
        reason, now_s = str(obstacle), monotonic_s()
        if not self._obstacle or (reason != self._obstacle and now_s >= self._logged_s + 10):
            self._obstacle, self._logged_s = reason, now_s
            self._log.warn("cannot repair the database", error=reason)


def _damage_in(error: BaseException | None) -> DamageError | None:
    while error is not None and not isinstance(error, DamageError):
        error = error.__cause__
    return error


async def _reach(peer: Member, options: PeerOptions) -> tuple[str, RepairState]:
    """Return a peer's first URL that responds, and its state. Raises PeerError."""
    for url in peer.peer_urls[:-1]:
        with suppress(PeerError):
            return url, await fetch_state(url, options)
    return peer.peer_urls[-1], await fetch_state(peer.peer_urls[-1], options)


async def _check_quorum_without_us(server: EtcdServer, options: PeerOptions) -> None:
    """Raise ObstacleError unless the other voters keep a quorum while this member restarts.

    Of two damaged members, the one with the lower ID goes first.
    """

    async def stays(voter: Member) -> bool:
        if voter.id == server.member_id or server.transport.active_since(voter.id) is None:
            return False
        try:
            _, state = await _reach(voter, options)
        except PeerError as error:
            # Stock and earlier releases never restart by themselves.
            return isinstance(error, PeerRefusedError) and error.status == 404
        return state.is_staying and not (state.is_damaged and voter.id < server.member_id)

    voters = server.state.cluster.voters()
    if sum(await asyncio.gather(*map(stays, voters))) <= len(voters) // 2:
        raise ObstacleError(
            "the other voters would have no quorum during its restart, or a damaged one goes first"
        )
