"""The commands of docs/ about members, quorum loss and upgrades, run as written."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

from tests.cluster import Cluster, start_cluster
from tests.interop.clients import use_every_kind_of_write
from tests.robustness.calls import Calls
from tests.runbook.background import Run, background_runs, start_with_printed_flags
from tests.runbook.commands import own_address, shell_blocks
from tests.runbook.test_upgrade_command import follow


def commands_of(page: str, heading: str = "") -> list[list[str]]:
    """Return the arguments of each command."""
    blocks = "".join(shell_blocks(page, heading))
    words = [shlex.split(line) for line in blocks.splitlines()]
    assert words
    assert all(line[0] == "kvorum" for line in words)
    return [line[1:] for line in words]


def variables_of(cluster: Cluster) -> dict[str, str]:
    return {"ETCDCTL_ENDPOINTS": ",".join(cluster.endpoints)}


def test_clusters_page_replaces_adds_and_removes_members(tmp_path: Path) -> None:
    addresses = {f"10.0.0.{number}": own_address() for number in range(4, 8)}
    with start_cluster() as cluster, background_runs(tmp_path) as begin:
        first_endpoints = variables_of(cluster)
        for words in commands_of("clusters.md"):
            here = [re.sub(r"10\.0\.0\.\d", lambda m: addresses[m[0]], word) for word in words]
            run: Run = begin(*here, env=first_endpoints)
            for name in re.findall(r"(m\d)(?: --peer-url)?=http", " ".join(words)):
                start_with_printed_flags(cluster, "kvorum", run.command_of(name))
            run.wait_done()
            if words[1] == "list":
                cluster.kill(2)
                cluster.wait_leader()
        assert run.text.count("follower") == 2


def test_recovery_page_keeps_data_after_quorum_loss(tmp_path: Path) -> None:
    with start_cluster() as cluster, background_runs(tmp_path) as begin:
        ask, recover = commands_of("disaster-recovery.md", "Recover from quorum loss")
        with Calls(cluster.targets[0]) as calls:
            use_every_kind_of_write(calls, b"data", 20)
            before = calls.get(b"data/", b"data0")
        assert before.count >= 15
        cluster.kill(1)
        cluster.kill(2)
        run = begin(*ask, env=variables_of(cluster))
        run.wait_done()
        assert "m1 has the highest commit index" in run.text
        cluster.kill(0)
        here = [word.replace("/var/lib/etcd", str(cluster.members[0].data_dir)) for word in recover]
        begin(*here, env=variables_of(cluster)).wait_done()
        cluster.restart(0)
        with Calls(cluster.targets[0]) as calls:
            assert calls.get(b"data/", b"data0").kvs == before.kvs
            assert calls.put(b"after").header.revision > before.header.revision


def test_upgrading_page_upgrades_cluster(tmp_path: Path) -> None:
    with start_cluster(["kvorum3.5"] * 3) as cluster, background_runs(tmp_path) as begin:
        check, upgrade = commands_of("upgrading.md")
        begin(*check, env=variables_of(cluster)).wait_done()
        run = begin(*upgrade, f"--backup={tmp_path / 'backup'}", env=variables_of(cluster))
        follow(run, cluster, "3.6", 3)
        run.wait_done()
