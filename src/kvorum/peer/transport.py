"""`PeerTransport`: the Raft transport to all peers."""

from collections.abc import Sequence
from typing import Final

from kvorum.logs.logger import Logger
from kvorum.peer.options import PeerOptions
from kvorum.peer.peer import Peer, Remote
from kvorum.proto.raftpb import Message, MessageType
from kvorum.server.interfaces.peers import RaftHandler


class PeerTransport:
    """Sends and receives Raft messages; implements `RaftTransport`.

    It never blocks: a message that cannot be sent is dropped, and reported to Raft.
    """

    def __init__(self, node: RaftHandler, options: PeerOptions, log: Logger) -> None:
        self.options = options
        self._node = node
        self._log = log
        self._peers: dict[int, Peer] = {}
        self._remotes: dict[int, Remote] = {}
        self._is_open = True

    # Sending.

    def send(self, messages: list[Message]) -> None:
        """Send each message to its target, with one write per stream."""
        kept = without_superseded(messages) if len(messages) > 1 else messages
        for message in kept:
            to = message.to
            peer = self._peers.get(to) or self._remotes.get(to)
            if peer is None:
                continue  # removed, which Raft has not applied yet
            peer.send(message)
        for peer in self._peers.values():
            peer.flush()

    def send_from_thread(self, messages: list[Message]) -> None:
        """Send small messages from another thread's event loop, while the main one is blocked.

        An unreachable or blocked peer does not delay the others.
        """
        for message in messages:
            peer = self._peers.get(message.to)
            if peer is not None:
                peer.bypass.send(message)

    # Peers.

    def add_peer(self, member_id: int, urls: Sequence[str]) -> None:
        """Add a cluster member and connect to it."""
        if member_id == self.options.member_id or member_id in self._peers or not self._is_open:
            return
        remote = self._remotes.pop(member_id, None)
        if remote is not None:
            remote.stop()
        self._log.info("started remote peer", remote_peer_id=f"{member_id:x}")
        self._peers[member_id] = Peer(member_id, urls, self._node, self.options, self._log)
        self._log.info(
            "added remote peer",
            local_member_id=f"{self.options.member_id:x}",
            remote_peer_id=f"{member_id:x}",
            remote_peer_urls=list(urls),
        )

    def add_remote(self, member_id: int, urls: Sequence[str]) -> None:
        """Make a sender that is not yet a known member reachable, so that it gets responses."""
        known = member_id in self._peers or member_id in self._remotes
        if member_id == self.options.member_id or known or not self._is_open:
            return
        if len(self._remotes) < self.options.limits.remotes_max:
            self._remotes[member_id] = Remote(member_id, urls, self._node, self.options, self._log)

    def update_peer(self, member_id: int, urls: Sequence[str]) -> None:
        peer = self._peers.get(member_id)
        if peer is not None:
            peer.update(urls)
            self._log.info(
                "updated remote peer",
                local_member_id=f"{self.options.member_id:x}",
                updated_remote_peer_id=f"{member_id:x}",
                updated_remote_peer_urls=list(urls),
            )

    def remove_peer(self, member_id: int) -> None:
        for known in (self._peers, self._remotes):
            peer = known.pop(member_id, None)
            if peer is not None:
                peer.stop()
                self._log.info("stopped remote peer", remote_peer_id=f"{member_id:x}")
                self._log.info(
                    "removed remote peer",
                    local_member_id=f"{self.options.member_id:x}",
                    removed_remote_peer_id=f"{member_id:x}",
                )

    def peer(self, member_id: int) -> Peer | None:
        return self._peers.get(member_id)

    def peers(self) -> list[Peer]:
        return list(self._peers.values())

    def active_since(self, member_id: int) -> float | None:
        """Return the monotonic time since which a member's streams are up, or None."""
        peer = self._peers.get(member_id)
        return None if peer is None else peer.active_since

    def stop(self) -> None:
        """Stop all peers, and drop unsent messages."""
        self._is_open = False
        for peer in (*self._peers.values(), *self._remotes.values()):
            peer.stop()
        self._peers.clear()
        self._remotes.clear()


def without_superseded(messages: list[Message]) -> list[Message]:
    """Drop the messages that a later one in the batch makes redundant.

    Acknowledgments are cumulative, and an empty append only carries the commit index, as the next
    append does too. Half of the appends under load are empty, and each saves a write and a
    response.
    """
    kept: list[Message] = []
    later: set[tuple[int, int]] = set()
    for message in reversed(messages):
        kind = message.type
        if kind == _APP or (kind == _APP_RESP and not message.reject):
            key = (message.to, kind)
            if key in later and not message.entries:
                continue
            later.add(key)
        kept.append(message)
    kept.reverse()
    return kept


_APP: Final = int(MessageType.APP)
_APP_RESP: Final = int(MessageType.APP_RESP)
