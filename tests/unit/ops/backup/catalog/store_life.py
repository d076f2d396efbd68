"""A model of a cluster and its backup service, which writes to a real store.

The code under test picks the witnesses, places each backup in a lineage, decides its origin, writes
and reads the manifests, and applies retention.
"""

import random
from dataclasses import dataclass, field, replace
from hashlib import sha256
from pathlib import Path

from kvorum.mvcc.keyvalue import encode_tombstone, key_of
from kvorum.mvcc.revision import TOMBSTONE_MARK, is_tombstone, row_key
from kvorum.ops.backup.catalog import layout
from kvorum.ops.backup.catalog.layout import Backup, Segment
from kvorum.ops.backup.catalog.lineage import stored_row, witness_of
from kvorum.ops.backup.catalog.position import Position
from kvorum.ops.backup.catalog.recent import read_recent
from kvorum.ops.backup.full.placement import Placement
from kvorum.ops.backup.full.retention import Retention, remove_expired
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.store import DirectoryStore
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import StatusResponse

FILE = "full.db.zst"
DIGEST = sha256(b"x").hexdigest()
"""Every snapshot and segment is an empty file."""
UNCERTAINTY_MAX = 9


@dataclass
class Cluster:
    """One member. It also serves as its own snapshot."""

    id: str = "same"
    revision: int = 1
    compacted: int = -1
    raft_offset: int = 3
    stored: dict[bytes, bytes] = field(default_factory=dict)
    peer_url: str = "http://10.0.0.1:2380"
    name: int = 0
    """Tells clusters apart for the test. No backup has it."""

    def copy(self, **changes) -> Cluster:
        return replace(self, stored=dict(self.stored), **changes)

    def put(self, key: bytes, value: bytes) -> None:
        self.revision += 1
        pair = KeyValue(key=key, value=value, mod_revision=self.revision)
        self.stored[row_key(self.revision)] = pair.SerializeToString()

    def delete(self, keys: list[bytes]) -> None:
        self.revision += bool(keys)
        for sub, key in enumerate(keys):
            self.stored[row_key(self.revision, sub) + TOMBSTONE_MARK] = encode_tombstone(key)

    def live(self) -> dict[bytes, bytes]:
        """Return the row of each key."""
        newest = {key_of(value): row for row, value in self.stored.items()}
        return {key: row for key, row in newest.items() if not is_tombstone(row)}

    def compact(self) -> None:
        self.stored = {row: self.stored[row] for row in sorted(self.live().values())}
        self.compacted = self.revision

    def bump_to(self, revision: int) -> None:
        self.raft_offset -= revision - self.revision
        self.revision = revision
        self.compact()

    @property
    def size_bytes(self) -> int:
        return 600 + sum(map(len, self.stored.values()))

    def get(self, _bucket: bytes, row: bytes) -> bytes | None:
        return self.stored.get(row)

    def rows(self, _bucket: bytes, start: bytes = b""):
        if found := [pair for pair in self.stored.items() if pair[0] >= start]:
            yield found


class FailingStore(DirectoryStore):
    """Fails for the names that a writer's `failing` begins, and hides its `unlisted` ones."""

    def __init__(self, writer: StoreWriter) -> None:
        super().__init__(writer.directory)
        self._writer = writer

    def _check(self, name: str) -> None:
        if self._writer.failing and name.startswith(self._writer.failing):
            raise StoreError(f"cannot read {name}: 503")

    def names(self, directory: str = "") -> list[str]:
        self._check(directory)
        return [name for name in super().names(directory) if name not in self._writer.unlisted]

    def open(self, name: str):
        self._check(name)
        return super().open(name)


class StoreWriter:
    """Stores backups and segments as `kvorum backup` does."""

    def __init__(self, directory: Path, keep: int, rng: random.Random) -> None:
        self.directory, self.failing, self.unlisted = directory, "", set()
        self.store, self.healthy_store = FailingStore(self), DirectoryStore(directory)
        self.now_ms = 1_700_000_000_000
        self._retention, self._rng = Retention(keep), rng

    def back_up(
        self, cluster: Cluster, *, without_quorum: bool = False, reason: str = "", watched: str = ""
    ) -> Backup:
        catalog, rng = read_recent(self.store), self._rng
        self.now_ms += 100
        # Each write during the Status call moves one of the bounds away from the true offset.
        errors = 0, 0, 2, UNCERTAINTY_MAX
        low, high = (cluster.raft_offset + sign * rng.choice(errors) for sign in (-1, 1))
        position = Position(
            cluster_id=cluster.id,
            revision=cluster.revision,
            requested_s=0,
            raft_offset_min=low,
            raft_offset_max=high,
            status=StatusResponse(),
        )
        backup = Backup(
            **{"file": FILE, "sha256": DIGEST, "hash_kv": 0, "member": "m1", "member_count": 1},
            format=layout.FORMAT,
            directory=layout.new_directory_name(catalog.directories, self.now_ms),
            initial_cluster=f"m1={cluster.peer_url}",
            cluster_id=cluster.id,
            revision=cluster.revision,
            compact_revision=cluster.compacted,
            time_ms=self.now_ms,
            size_bytes=1,
            without_quorum=without_quorum,
        )
        owners = {one.owner for one in catalog.backups}
        placement = Placement(catalog.backups, owners, position, reason, watched)
        backup, _ = placement.place(backup, cluster)
        (self.directory / backup.directory).mkdir()
        (self.directory / backup.directory / FILE).write_bytes(b"x")
        (self.directory / backup.directory / "manifest.json").write_bytes(backup.manifest())
        return backup

    def prune(self, newest: Backup) -> None:
        now = layout.time_of(newest.directory)
        remove_expired(self.store, self._retention, newest, {newest.directory}, now)

    def capture(self, cluster: Cluster, first: int) -> Segment:
        """Return the segment with the revisions from `first`. It is not stored yet."""
        self.now_ms += 100
        return Segment(
            name="",
            first=first,
            last=cluster.revision,
            begin_ms=self.now_ms,
            end_ms=self.now_ms,
            sha256=DIGEST[: layout.SHA_DIGITS],
            predecessor=DIGEST[: layout.PREDECESSOR_DIGITS],
            witness=witness_of(stored_row(cluster, row_key(cluster.revision)), FILE),
        )

    def append(self, backup: Backup, segment: Segment) -> None:
        (self.directory / backup.directory / layout.segment_name(segment, ".zst")).write_bytes(b"x")
