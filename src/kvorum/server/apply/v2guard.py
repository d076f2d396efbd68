"""Keeps a member from erasing the v2 data of stock members in its cluster.

Kvorum does not replicate the v2 keyspace, so its Raft snapshots lack it, and a stock member that
installs one loses its v2 keys. A member that sees v2 data in an entry or a snapshot therefore
writes a marker file, before the entry counts as applied. With the marker it refuses to start and
to send snapshots, and `kvorum migrate` does not give its directory to stock. A running member keeps
serving: one v2 write to a stock member must not cost the cluster its quorum.
"""

from pathlib import Path

from kvorum.datadir.v2data import MARKER, SKIP_CHECK_ADVICE, V2Data, check_no_marker
from kvorum.files.durable import replace_file
from kvorum.logs.logger import Logger
from kvorum.proto.etcdserver_pb2 import Request
from kvorum.server.options import V2_SKIP_CHECK, ServerOptions


class V2Guard:
    """Tracks which v2 keys the cluster may hold."""

    def __init__(self, options: ServerOptions, snap_dir: Path, log: Logger) -> None:
        self._snap_dir = snap_dir
        self._may_drop = options.v2_deprecation == V2_SKIP_CHECK
        self._log = log
        self._data = V2Data(None, keeps_requests=False)
        self._has_data = False
        if self._may_drop:
            (self._snap_dir / MARKER).unlink(missing_ok=True)

    @property
    def has_marker(self) -> bool:
        return self._has_data and not self._may_drop

    def check(self) -> None:
        """Raise ConfigError if the cluster holds v2 data that this member would drop."""
        check_no_marker(self._snap_dir)

    def note_request(self, request: Request) -> None:
        self._data.take(index=0, request=request)  # the index matters only if requests are kept
        self._update_marker()

    def note_snapshot(self, data: bytes | None) -> None:
        """Note a snapshot before Raft accepts it, so one without v2 data proves nothing."""
        if v2_data := V2Data(data or None, keeps_requests=False):
            self._data = v2_data
            self._update_marker()

    def _update_marker(self) -> None:
        had_data, self._has_data = self._has_data, bool(self._data)
        if had_data and not self._has_data:
            (self._snap_dir / MARKER).unlink(missing_ok=True)
            self._log.info("the cluster's v2 data has been deleted")
        elif self._has_data and not had_data:
            summary = self._data.summary()
            if self._may_drop:
                self._log.warn("dropping v2 data, as --v2-deprecation permits", found=summary)
                return
            replace_file(self._snap_dir / MARKER, summary.encode(errors="replace"), mode=0o600)
            self._log.error(
                "the cluster has v2 data, which Kvorum neither replicates nor expires; this member"
                " will not send Raft snapshots, and will not start again",
                found=summary,
                advice=SKIP_CHECK_ADVICE,
            )
