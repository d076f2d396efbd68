"""One cluster with mTLS on both ports, used through the commands and the client library."""

import json
import re
from pathlib import Path

from kvorum import Etcd
from kvorum.testing import EtcdCluster
from tests.support.releases import DEADLINE_S, TODAY
from tests.support.waiting import wait_until


def test_mtls_cluster_keeps_writes_through_leader_crash(tmp_path: Path, monkeypatch) -> None:
    with EtcdCluster(tmp_path, size=3, tls=True) as cluster:
        for name, value in cluster.env.items():
            monkeypatch.setenv(name, value)
        monkeypatch.setenv("ETCDCTL_COMMAND_TIMEOUT", f"{DEADLINE_S}s")
        monkeypatch.setenv("ETCDCTL_DIAL_TIMEOUT", f"{DEADLINE_S}s")
        assert "ETCDCTL_CERT" in cluster.env
        assert TODAY.run("etcdctl", "put", "before", "1") == "OK\n"

        leader = cluster.leader()
        cluster.kill(leader)
        assert cluster.leader() != leader
        with Etcd.from_env(timeout_s=DEADLINE_S) as etcd:
            etcd.put("after", "2")
        vote = re.compile(r'"logger":"raft".*"vote granted".*"to":"[0-9a-f]+","type":"VOTE"')
        wait_until(lambda: any(vote.search(log.read_text()) for log in tmp_path.rglob("*.log")))

        cluster.restart(leader)
        monkeypatch.setenv("ETCDCTL_ENDPOINTS", cluster.endpoints[leader - 1])
        assert TODAY.run("etcdctl", "get", "--prefix", "").split() == ["after", "2", "before", "1"]
        members = json.loads(TODAY.run("etcdctl", "member", "list", "--write-out=json"))["members"]
        assert [member["peerURLs"][0][:6] for member in members] == ["https:"] * 3

        snapshot = tmp_path / "snapshot.db"
        TODAY.run("etcdctl", "snapshot", "save", snapshot)
        status = TODAY.run("etcdutl", "snapshot", "status", snapshot, "--write-out=json")
        assert json.loads(status)["revision"] == 3
        (tmp_path / "store").mkdir()
        TODAY.run("kvorum", "backup", "--once", f"--store={tmp_path / 'store'}")
        assert list((tmp_path / "store").iterdir())
