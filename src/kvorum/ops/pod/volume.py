"""Data directories appear by rename, with their IDs: `etcd` never bootstraps or picks a cluster."""

import shutil
import struct
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from kvorum.cluster.bootstrap import Bootstrap
from kvorum.datadir.dump_requests import decoded_metadata
from kvorum.datadir.staging import Staging
from kvorum.durable import fsync_directory
from kvorum.errors import DecodeError
from kvorum.ops.errors import OperationError
from kvorum.proto.etcdserver_pb2 import Metadata
from kvorum.wal import Wal
from kvorum.wal.records import LENGTH, frame_sizes, parse_record
from kvorum.wal.segments import list_segments


class Ids(NamedTuple):
    """Whom a data directory belongs to."""

    cluster_id: int
    member_id: int


def create(data_dir: Path, ids: Ids, cluster: Bootstrap | None = None) -> None:
    """Create the data directory of a joining member, or of the first member of `cluster`."""
    metadata = Metadata(NodeID=ids.member_id, ClusterID=ids.cluster_id).SerializeToString()
    with Staging(data_dir, None) as staging:
        staging.check()  # deletes what a killed attempt has left
        with Wal.create(staging.make()[1], metadata) as wal:
            if cluster:
                wal.save(cluster.hard_state(), cluster.entries(), must_sync=True)
        staging.commit()


def move(source: Path, target: Path) -> None:
    """Move a directory, if it exists, in place of another."""
    if source.exists():
        shutil.rmtree(target, ignore_errors=True)
        source.rename(target)
        fsync_directory(target.parent)


def read_ids(data_dir: Path) -> Ids | None:
    """Return the IDs in a WAL, even of a running member. A damaged directory is never empty."""
    if not data_dir.exists():
        return None
    with suppress(IndexError, struct.error, DecodeError):
        with list_segments(data_dir / "member" / "wal")[-1].path.open("rb") as segment:
            for _ in range(2):  # each segment starts with a checksum and the metadata
                length, padding = frame_sizes(*LENGTH.unpack(segment.read(LENGTH.size)))
                record = segment.read(min(length + padding, 1024))[:length]
        if (metadata := decoded_metadata(parse_record(record)[2]))["node_id"]:
            return Ids(metadata["cluster_id"], metadata["node_id"])
    raise OperationError(f"{data_dir} has no usable WAL: delete this Pod and its claim")
