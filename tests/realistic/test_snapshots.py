import json
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.realistic.load import Load
from tests.support.stock import require_stock

pytestmark = pytest.mark.extended

MIB = 1 << 20


def fill(load: Load) -> None:
    """Make the database large enough for writes to arrive during its transfer."""
    client = load.client(0)
    for number in range(16):
        load.call(client.kv.put(b"large/%d" % number, bytes(MIB)))


def test_follower_catches_up_by_snapshot_during_writes(cluster: Cluster, load: Load) -> None:
    fill(load)
    leader = cluster.wait_leader()
    follower = (leader + 1) % 3
    cluster.kill(follower)
    load.writers[leader].wait_progress(600)  # more than the Raft log keeps
    cluster.restart(follower)
    cluster.wait_log(follower, "applied snapshot")
    load.wait_writes()
    load.check()
    assert not any(load.writers[index].errors for index in range(3) if index != follower)


def test_snapshot_save_works_at_each_member(cluster: Cluster, load: Load, tmp_path: Path) -> None:
    assert cluster.hosts is not None
    stock = require_stock("3.6")
    fill(load)
    for index, endpoint in enumerate(cluster.endpoints):
        path, revision = tmp_path / f"{index}.db", cluster.status(index).header.revision
        save = [stock.etcdctl, f"--endpoints={endpoint}", "snapshot", "save", path]
        subprocess.run([*cluster.hosts.command(), *save], check=True)
        status = subprocess.check_output([stock.etcdutl, "snapshot", "status", "-wjson", path])
        assert json.loads(status)["revision"] >= revision
    load.check()
    assert not any(writer.errors for writer in load.writers)
