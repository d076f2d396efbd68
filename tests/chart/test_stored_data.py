"""The volumes and the ConfigMap of 0.4.0 open today."""

import json
from dataclasses import replace

from kvorum.datadir.raft_state import read_raft_state
from kvorum.ops.pod import kubernetes, volume
from kvorum.ops.pod.facts import Ids, Record
from kvorum.ops.pod.release import Release
from tests.support.releases import FIRST_WITH_CHART

OLD_POD = """
import asyncio, json, pathlib, sys
from kvorum.cluster.bootstrap import bootstrap
from kvorum.ops.pod import kubernetes, release, volume
kubernetes.write = lambda *args: print(json.dumps(args[3]))
own = release.Release("db", "", "")
record = release.Record("u/1", 2**64 - 1, frozenset({10, 26}), frozenset({0, 2}), has_peers=True)
asyncio.run(own.write_record(record))
cluster = bootstrap({"db-0": ["https://db-0.db-headless.ns.svc.cluster.local:2380"]}, "")
volume.create(pathlib.Path("data"), volume.Ids(record.cluster_id, 11), cluster)
"""


def test_record_and_volume_of_the_first_chart_open(old_release, tmp_path, monkeypatch):
    old = replace(FIRST_WITH_CHART, folder=old_release)
    data = json.loads(old.python("-c", OLD_POD, cwd=tmp_path))
    stored = {"metadata": {"uid": "u", "resourceVersion": "1"}, "data": data}
    monkeypatch.setattr(kubernetes, "read", lambda _: stored)
    release = Release("db", "ns", "", "")
    record = Record("u/1", 2**64 - 1, frozenset({10, 26}), frozenset({0, 2}), has_peers=True)

    assert release.read_record() == record
    assert volume.read_ids(tmp_path / "data") == Ids(record.cluster_id, 11)
    (member,) = read_raft_state(tmp_path / "data").members
    assert release.ordinal_at(member.peer_urls) == 0
    del data["has-peers"]
    assert release.read_record() == record._replace(has_peers=False)
