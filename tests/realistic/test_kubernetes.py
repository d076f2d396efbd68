from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.kubernetes import load as kubernetes
from tests.support.kubernetes.control_plane import start_control_plane
from tests.support.realistic.load import Load

pytestmark = pytest.mark.extended


def test_control_plane_outlives_a_dead_leader(cluster: Cluster, load: Load, tmp_path: Path) -> None:
    assert cluster.hosts is not None
    plane = start_control_plane(
        tmp_path,
        f"--etcd-servers={','.join(cluster.endpoints)}",
        "--watch-cache-sizes=configmaps#0",  # their watches go straight to etcd
    )
    with ExitStack() as stack:
        api = cluster.hosts.run(lambda: stack.enter_context(plane))
        api.create_namespace("load")
        controllers = [
            stack.enter_context(kubernetes.start_load(api, f"/api/v1/namespaces/load/{resource}"))
            for resource in ("configmaps", "secrets")
        ]

        def check() -> None:
            load.wait_writes()
            for controller in controllers:
                controller.check()
            api.check_running()

        check()
        assert not any(writer.errors for writer in load.writers)
        leader = cluster.wait_leader()
        cluster.kill(leader)
        check()
        cluster.restart(leader)
        check()
    load.check()
