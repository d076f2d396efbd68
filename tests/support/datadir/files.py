"""Sample databases with rows in every bucket."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE

from kvorum.datadir.restore import RestoreOptions
from kvorum.mvcc.version_compat import V3_6
from kvorum.proto.auth_pb2 import User
from kvorum.proto.lease_pb2 import Lease
from kvorum.proto.rpc_pb2 import AlarmMember
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import (
    ALARM,
    AUTH,
    AUTH_REVISION,
    AUTH_USERS,
    CLUSTER,
    CLUSTER_VERSION,
    CONF_STATE,
    CONSISTENT_INDEX,
    LEASE,
    MEMBERS,
    MEMBERS_REMOVED,
    META,
    TERM,
    encode_u64,
    lease_key,
    member_key,
)
from kvorum.storage.files import open_database
from kvorum.storage.snapshot_stream import SnapshotStream
from tests.support.mvcc.leases import LeaseBook
from tests.support.mvcc.stores import Client
from tests.support.programs import start_program
from tests.support.servers import server_environment

LONG_NAME = b"n" * 700
"""Longer than the keys of an old, LMDB database."""
PASSWORD = b"$2a$10$abcdefghijklmnopqrstuv"


def make_database(path: Path, *, keys: int = 50) -> Path:
    """A database of ours, as a member leaves it: history, deletions, a compaction, all buckets."""
    backend = Backend.open(path, fsync=False)
    client = Client(backend, V3_6, LeaseBook(7))
    for n in range(keys):
        client.put(b"key%03d" % n, b"value %d" % n * 20)
    for n in range(0, keys, 3):
        client.put(b"key%03d" % n, b"again", lease=7)
    client.delete(b"key001", b"key009")
    client.compact(keys // 2)
    client.put(b"key002", b"born again" * 620)  # in LMDB, a head and two tails
    backend.put(LEASE, lease_key(7), Lease(ID=7, TTL=100).SerializeToString())
    backend.put(ALARM, AlarmMember(memberID=0xABC, alarm=1).SerializeToString(), b"")
    for name in (b"ann", LONG_NAME):
        user = User(name=name, password=PASSWORD, roles=[b"root"])
        backend.put(AUTH_USERS, name, user.SerializeToString())
    backend.put(AUTH, AUTH_REVISION, encode_u64(3))
    backend.put(MEMBERS, member_key(0xABC), b'{"id":2748,"peerURLs":["http://old:2380"]}')
    backend.put(MEMBERS_REMOVED, member_key(0xDEF), b"removed")
    backend.put(CLUSTER, CLUSTER_VERSION, b"3.5.0")
    backend.put(META, CONSISTENT_INDEX, encode_u64(99))
    backend.put(META, TERM, encode_u64(4))
    backend.put(META, CONF_STATE, b'{"voters":[2748],"auto_leave":false}')
    backend.set_stamp(b"")
    backend.close()
    return path


def make_snapshot(database: Path, path: Path) -> Path:
    """A snapshot file of `database`."""
    with open_database(database, lock=False) as source, path.open("wb") as file:
        file.writelines(SnapshotStream(source).chunks())
    return path


def without_hash(snapshot: Path, path: Path) -> Path:
    """A bare bbolt database."""
    path.write_bytes(snapshot.read_bytes()[:-32])
    return path


def options(snapshot: Path, data_dir: Path, **more: object) -> RestoreOptions:
    return RestoreOptions(snapshot=snapshot, data_dir=data_dir, **more)  # type: ignore[arg-type]


def names_below(path: Path) -> list[str]:
    """List all files below `path`."""
    return sorted(str(one.relative_to(path)) for one in path.rglob("*"))


def start_restore(snapshot: Path, data_dir: Path, *more: str) -> subprocess.Popen[bytes]:
    """Start a restore in a subprocess, and return once it is running."""
    code = (
        "import sys; from pathlib import Path; from kvorum.logs.logger import NO_LOG\n"
        "from kvorum.datadir.restore import RestoreOptions, restore\n"
        "wal = Path(sys.argv[3]) if len(sys.argv) > 3 else None\n"
        "o = RestoreOptions(snapshot=Path(sys.argv[1]), data_dir=Path(sys.argv[2]), wal_dir=wal)\n"
        "print('ready', flush=True); restore(o, NO_LOG)\n"
    )
    process = subprocess.Popen(
        [sys.executable, "-c", code, str(snapshot), str(data_dir), *more],
        stdout=PIPE,
        env=server_environment(),
    )
    process.stdout.readline()
    return process


@contextmanager
def blocked_restore(data_dir: Path, wal_dir: Path | None) -> Iterator[subprocess.Popen[bytes]]:
    """A subprocess that has created the directories of a restore, and then blocks."""
    code = (
        "import sys; from pathlib import Path; from kvorum.datadir.staging import Staging\n"
        "data_dir, *wal_dir = map(Path, sys.argv[1:])\n"
        "staging = Staging(data_dir, *wal_dir or [None]); staging.make()\n"
        "print('ready', flush=True); sys.stdin.read()\n"
    )
    paths = map(str, filter(None, (data_dir, wal_dir)))
    with start_program(sys.executable, "-c", code, *paths, stdin=PIPE, stdout=PIPE) as process:
        assert process.stdout.readline()
        yield process
