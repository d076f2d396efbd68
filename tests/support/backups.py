"""What the tests of `kvorum backup` share: a cluster's history, and the program."""

import contextlib
import random
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from kvorum.client import Client
from kvorum.datadir.inputs import open_input
from kvorum.errors import KvorumError
from kvorum.mvcc.keyvalue import parse
from kvorum.mvcc.revision import is_tombstone
from kvorum.ops.backup.catalog.codec import Packer
from kvorum.ops.backup.catalog.layout import Backup, read_catalog
from kvorum.ops.backup.full.backup import BackupJob
from kvorum.ops.backup.full.retention import Retention
from kvorum.ops.backup.stores.store import Store, open_store
from kvorum.proto.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from tests.support.calls import Calls
from tests.support.ops_cli import KVORUM
from tests.support.programs import start_program
from tests.support.robustness.worker import Worker
from tests.support.seeds import SEED
from tests.support.servers import free_port, http_request
from tests.support.waiting import wait_until

DEADLINE_S = 60.0
KEYS = 12
PAUSE_S = 0.01

Keys = dict[bytes, bytes]


class History(Worker):
    """Changes keys all the time, and knows what there was at every revision."""

    def __init__(self, target: str) -> None:
        self._calls = Calls(target)
        self._choice = random.Random(SEED)
        self.states: dict[int, Keys] = {1: {}}

    @property
    def newest(self) -> int:
        return max(self.states)

    def _run(self) -> None:
        lease = self._calls.grant_call(LeaseGrantRequest(TTL=3600)).ID
        with self._calls:
            while not self._stop.wait(PAUSE_S):
                self._change(lease)

    def _change(self, lease: int) -> None:
        keys = dict(self.states[self.newest])
        one, other = self._choice.sample([b"key%02d" % n for n in range(KEYS)], 2)
        value = b"value %d" % self.newest
        match self._choice.randrange(4):
            case 0 if one in keys:
                del keys[one]
                response = self._calls.delete_call(DeleteRangeRequest(key=one))
            case 1 if one in keys:
                del keys[one]
                keys[other] = value
                delete = DeleteRangeRequest(key=one)
                put = PutRequest(key=other, value=value)
                steps = [RequestOp(request_delete_range=delete), RequestOp(request_put=put)]
                response = self._calls.txn_call(TxnRequest(success=steps))
            case 2:
                keys[one] = value
                response = self._calls.put(one, value, lease=lease)
            case _:
                keys[one] = value
                response = self._calls.put(one, value)
        self.states[response.header.revision] = keys


def backup_service(
    store: str, *flags: str, log: Path, env: Mapping[str, str] | None = None
) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
    """The service; killed when the block ends, if it runs still."""
    own = ["--incremental-interval=200ms", f"--work-dir={log.parent}"]
    return start_program(*KVORUM, "backup", f"--store={store}", *own, *flags, log=log, env=env)


def job_of(client: Client, stores: Sequence[Store], work_dir: Path) -> BackupJob:
    return BackupJob(client, stores, Packer(), work_dir, print, Retention())


def backups_of(store: str) -> list[Backup]:
    """The whole backups of a store; none while it cannot be read."""
    try:
        return list(read_catalog(open_store(store)).backups)
    except KvorumError:
        return []


def newest_of(store: str) -> int:
    """The newest revision that can be restored."""
    return max((one.newest for one in backups_of(store)), default=0)


def keys_in(snapshot: Path) -> Keys:
    """The keys that a member started on a snapshot would have."""
    found: Keys = {}
    with open_input(snapshot) as database:
        for rows in database.rows(b"key"):
            for row, stored in rows:
                pair = parse(stored)
                if is_tombstone(row):
                    found.pop(pair.key, None)
                else:
                    found[pair.key] = pair.value
    return found


class ObjectStore(NamedTuple):
    """An S3 server with an empty bucket."""

    url: str
    """Of a folder in it."""
    env: dict[str, str]
    """The variables that lead there."""
    process: subprocess.Popen[bytes]


@contextlib.contextmanager
def object_store(
    log: Path, module: str = "moto.server", server_env: Mapping[str, str] | None = None
) -> Iterator[ObjectStore]:
    """Run moto's server, or a `module` that takes the same flags."""
    port = free_port()
    env = {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": "me",
        "AWS_SECRET_ACCESS_KEY": "mine",
        "AWS_DEFAULT_REGION": "us-east-1",
    }
    command = [sys.executable, "-m", module, "-H", "127.0.0.1", "-p", str(port)]
    with start_program(*command, log=log, env=server_env) as process:
        wait_until(lambda: _makes_bucket(port) or process.poll() is not None, "the S3 server")
        assert process.poll() is None, log.read_text()
        yield ObjectStore("s3://backups/of/etcd", env, process)


def _makes_bucket(port: int) -> bool:
    with contextlib.suppress(OSError):
        target, headers = f"127.0.0.1:{port}", {"Host": "127.0.0.1"}
        return http_request(target, "/backups", method="PUT", headers=headers).status == 200
    return False
