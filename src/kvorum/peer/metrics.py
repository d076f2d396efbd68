"""The peer network metrics, under etcd's names.

A peer's series end when it is removed, since they are stored with its transport.

Source: `/metrics` of stock 3.5.1 and 3.6.16 in clusters of three.
"""

from collections import Counter

from kvorum.base.histogram import Histogram
from kvorum.cluster.ids import hex_id
from kvorum.peer.snapshots import SnapshotReceiver
from kvorum.peer.stream_reader import StreamKind
from kvorum.peer.stream_writer import StreamWriter
from kvorum.peer.transport import PeerTransport
from kvorum.server.interfaces.metrics import Values
from kvorum.server.metrics.families import TRANSFER_SECONDS


class PeerMetrics:
    """The metrics of incoming peer requests, by member ID.

    Attributes:
        posted_bytes: bytes of messages received by pipeline.
        invalid_posts: those that could not be decoded.
        last_snapshots: the latest snapshot request.
        received_snapshots: the duration of received snapshots.
        refused_snapshots: snapshots that arrived complete but were unusable.
    """

    def __init__(self) -> None:
        self.posted_bytes: Counter[int] = Counter()
        self.invalid_posts: Counter[int] = Counter()
        self.last_snapshots: dict[int, SnapshotReceiver] = {}
        self.received_snapshots: dict[int, Histogram] = {}
        self.refused_snapshots: Counter[int] = Counter()
        self._writers: dict[tuple[int, StreamKind], StreamWriter] = {}
        self._sent_before: Counter[int] = Counter()
        """Bytes sent by streams that have been replaced."""

    def stream_opened(self, peer_id: int, kind: StreamKind, writer: StreamWriter) -> None:
        older = self._writers.get((peer_id, kind))
        if older is not None:
            self._sent_before[peer_id] += older.sent_bytes
        self._writers[peer_id, kind] = writer

    def snapshot_received(self, peer_id: int, took_s: float) -> None:
        times = self.received_snapshots.setdefault(peer_id, Histogram(TRANSFER_SECONDS))
        times.observe(took_s)

    def sent_bytes(self, peer_id: int) -> int:
        """Return the bytes sent to a peer by streams."""
        writers = (self._writers.get((peer_id, kind)) for kind in StreamKind)
        return self._sent_before[peer_id] + sum(writer.sent_bytes for writer in writers if writer)


def peer_values(transport: PeerTransport, metrics: PeerMetrics) -> Values:
    """Return the values of the peer metrics in `etcd_network_*`."""
    own = hex_id(transport.options.member_id)
    peers = {hex_id(peer.id): peer for peer in transport.peers()}
    sending = {
        to: peer
        for to, peer in peers.items()
        if any(peer.snapshots.durations_s.counts)
        or peer.snapshots.failures
        or peer.snapshots.is_sending
    }
    return {
        "etcd_network_known_peers": {(own, other): 1 for other in (own, *peers)},
        "etcd_network_active_peers": {
            (own, other): int(peer.is_active) for other, peer in peers.items()
        },
        "etcd_network_disconnected_peers_total": {
            (own, other): peer.disconnects for other, peer in peers.items() if peer.disconnects
        },
        "etcd_network_peer_sent_bytes_total": {
            (to,): peer.pipeline.sent_bytes + metrics.sent_bytes(peer.id)
            for to, peer in peers.items()
        },
        "etcd_network_peer_received_bytes_total": {
            (from_,): peer.received_bytes + metrics.posted_bytes[peer.id]
            for from_, peer in peers.items()
        },
        "etcd_network_peer_sent_failures_total": {
            (to,): peer.failures for to, peer in peers.items() if peer.failures
        },
        "etcd_network_peer_received_failures_total": {
            (hex_id(peer_id),): count for peer_id, count in metrics.invalid_posts.items()
        },
        "etcd_network_peer_round_trip_time_seconds": {
            (to,): peer.prober.round_trips_s for to, peer in peers.items()
        },
        "etcd_network_snapshot_send_success": {
            (to,): sum(peer.snapshots.durations_s.counts) for to, peer in sending.items()
        },
        "etcd_network_snapshot_send_total_duration_seconds": {
            (to,): peer.snapshots.durations_s for to, peer in sending.items()
        },
        "etcd_network_snapshot_send_failures": {
            (to,): peer.snapshots.failures for to, peer in sending.items()
        },
        "etcd_network_snapshot_send_inflights_total": {
            (to,): int(peer.snapshots.is_sending) for to, peer in sending.items()
        },
        **_received_snapshots(metrics),
    }


def _received_snapshots(metrics: PeerMetrics) -> Values:
    times, refused = metrics.received_snapshots, metrics.refused_snapshots
    return {
        "etcd_network_snapshot_receive_inflights_total": {
            (hex_id(peer_id),): int(receiver.is_in_flight)
            for peer_id, receiver in metrics.last_snapshots.items()
        },
        "etcd_network_snapshot_receive_success": {
            (hex_id(peer_id),): sum(histogram.counts) for peer_id, histogram in times.items()
        },
        "etcd_network_snapshot_receive_failures": {
            (hex_id(peer_id),): count for peer_id, count in refused.items()
        },
        "etcd_network_snapshot_receive_total_duration_seconds": {
            (hex_id(peer_id),): histogram for peer_id, histogram in times.items()
        },
    }
