"""What probes and commands say of a member whose disk has stopped."""

import pytest

from tests.support import slow_disk
from tests.support.cluster import start_cluster
from tests.support.commands import get
from tests.support.ops_cli import FAILED, REFUSED, kvorum
from tests.support.waiting import wait_until

FOREVER_S = 3600


def test_stopped_disk_in_an_idle_cluster_blocks_a_removal_and_fails_only_readiness(tmp_path):
    if reason := slow_disk.why_not():
        pytest.skip(reason)
    with start_cluster() as cluster:
        _, sound, stopped = cluster.members
        disk = slow_disk.SlowDisk(tmp_path / "fsync", 0)
        stopped.command = [*disk.command(), *stopped.command]
        cluster.stop(2)
        cluster.restart(2)
        cluster.move_leader(0)
        cluster.wait_open_to_changes()
        endpoints = f"--endpoints={','.join(cluster.endpoints)}"
        disk.set_fsync_time(FOREVER_S)

        removal = kvorum("member", "remove", sound.name, endpoints)
        assert removal.returncode == REFUSED, removal
        wait_until(lambda: get(stopped.host, "/readyz", stopped.client_port)[0] == 503)
        assert "disk is stalled" in get(stopped.host, "/readyz", stopped.client_port)[1]
        assert get(stopped.host, "/health", stopped.client_port)[0] == 503
        doctor = kvorum("doctor", endpoints)
        assert doctor.returncode == FAILED, doctor
        assert f"{stopped.name} cannot write: its disk is stalled" in doctor.stdout
        wait_until(lambda: not cluster.status(2).leader)
        for path in ("/livez", "/health?serializable=true"):
            assert get(stopped.host, path, stopped.client_port)[0] == 200
