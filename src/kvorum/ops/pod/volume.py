"""A Pod's volume.

Data directories appear by rename, with their IDs, so `etcd` never bootstraps or picks a cluster.
They also disappear by rename, so a kill leaves no half of one.
"""

import shutil
from contextlib import suppress
from pathlib import Path

from kvorum.cluster.bootstrap import Bootstrap
from kvorum.datadir.dump_requests import decoded_metadata
from kvorum.datadir.staging import Staging
from kvorum.errors import ConfigError, CorruptionError, DecodeError
from kvorum.files.durable import fsync_directory
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.pod.facts import Ids
from kvorum.proto.etcdserver_pb2 import Metadata
from kvorum.storage.buckets import AUTH, AUTH_ENABLED
from kvorum.storage.damage import DamageError
from kvorum.storage.files import NotADatabaseError, open_database
from kvorum.wal import Wal
from kvorum.wal.reader import read_metadata


class Directories:
    """The directories in a volume.

    Attributes:
        data: The member's.
        scratch: Unfinished work, which anybody may delete.
        staged: A new cluster's, complete but perhaps not recorded.
        previous: The last `data` that was set aside.
    """

    def __init__(self, data_dir: Path) -> None:
        self.data = data_dir
        self.scratch = data_dir.with_name("staged.tmp")
        self.staged = data_dir.with_name("staged")
        self.previous = data_dir.with_name("previous")


def database_of(data_dir: Path) -> Path:
    return data_dir / "member" / "snap" / "db"


def create(data_dir: Path, ids: Ids, cluster: Bootstrap | None = None) -> None:
    """Create the data directory of a joining member, or of the first member of `cluster`."""
    metadata = Metadata(NodeID=ids.member_id, ClusterID=ids.cluster_id).SerializeToString()
    with Staging(data_dir, wal_dir=None) as staging:
        staging.check()  # deletes what a killed attempt has left
        _, wal_dir = staging.make()
        with Wal.create(wal_dir, metadata) as wal:
            if cluster:
                wal.save(cluster.hard_state(), cluster.entries(), must_sync=True)
        staging.commit()


def check_writable(scratch: Path) -> None:
    """Raise OperationError unless a data directory can be created. Deletes `scratch`."""
    shutil.rmtree(scratch, ignore_errors=True)
    try:
        create(scratch, Ids(cluster_id=0, member_id=0))
        shutil.rmtree(scratch)
    except OSError as error:
        raise OperationError(
            f"cannot write to {scratch.parent}: {error.strerror}. The volume needs free space, and "
            "must belong to the Pod's user if podSecurityContext.fsGroup does not apply to it"
        ) from None


def move(source: Path, target: Path) -> None:
    """Move a directory, if it exists, in place of another."""
    if _exists(source):
        shutil.rmtree(target, ignore_errors=True)
        source.rename(target)
        fsync_directory(target.parent)


def read_ids(data_dir: Path) -> Ids | None:
    """Return the IDs in a WAL, even of a running member. A damaged directory is never empty."""
    if not _exists(data_dir):
        return None
    with suppress(FileNotFoundError, DecodeError):
        metadata = decoded_metadata(read_metadata(data_dir / "member" / "wal"))
        if metadata["node_id"]:
            return Ids(metadata["cluster_id"], metadata["node_id"])
    raise OperationError(
        f"{data_dir} has no usable WAL. If the other Pods are ready, delete this Pod and its claim"
    )


def is_auth_enabled(data_dir: Path) -> bool | None:
    """Return whether authentication is on in a stopped member's database.

    None means that the database is damaged or lost, so that the member will take a peer's.
    """
    database = database_of(data_dir)
    if not _exists(database) or not database.stat().st_size:
        # Without a Raft snapshot, the member would start on a new database instead.
        return None if any(database.parent.glob("*.snap")) else False
    try:
        with open_database(database) as opened:
            return opened.get(AUTH.name, AUTH_ENABLED) == b"\x01"
    except DamageError, NotADatabaseError:
        return None
    except ConfigError, CorruptionError:
        return False


def _exists(path: Path) -> bool:
    """Raise OSError for a failing disk, which `Path.exists` hides."""
    try:
        path.lstat()
    except FileNotFoundError:
        return False
    return True
