"""The volumes and the ConfigMap of 0.4.0 open today, and today's after a rollback."""

from __future__ import annotations

import json
from dataclasses import replace

from kvorum.datadir.raft_state import read_raft_state
from kvorum.ops.pod import kubernetes, volume
from kvorum.ops.pod.facts import Ids, Record
from kvorum.ops.pod.release import Release
from tests.compat.releases import FIRST_WITH_CHART

OLD_POD = """
import asyncio, json, pathlib, sys
from kvorum.cluster.bootstrap import bootstrap
from kvorum.ops.pod import kubernetes, release, volume
kubernetes.request = lambda *_: json.loads(sys.argv[1])
kubernetes.write = lambda *args: print(json.dumps(args[3]))
own = release.Release("db", "", "")
asyncio.run(own.write_record(own.read_record()))
cluster = bootstrap({"db-0": ["https://db-0.db-headless.ns.svc.cluster.local:2380"]}, "")
volume.create(pathlib.Path("staged"), volume.read_ids(pathlib.Path("data")), cluster)
"""


def test_record_and_volume_pass_through_the_old_release(old_release, tmp_path, monkeypatch):
    stored = {"metadata": {"uid": "u", "resourceVersion": "1"}}
    monkeypatch.setattr(kubernetes, "read", lambda _: stored)
    monkeypatch.setattr(kubernetes, "write", lambda *args: stored.update(data=args[3]))
    release, directories = Release("db", "ns", "", ""), volume.Directories(tmp_path / "data")
    record = Record("u/1", 2**64 - 1, frozenset({10, 26}), frozenset({0, 2}), has_peers=True)
    release.write_record(record._replace(voters=frozenset({11, 12})))
    volume.create(directories.data, Ids(record.cluster_id, 11))

    old = replace(FIRST_WITH_CHART, folder=old_release)
    stored["data"] = json.loads(old.python("-c", OLD_POD, json.dumps(stored), cwd=tmp_path))

    assert release.read_record() == record
    assert volume.read_ids(directories.staged) == Ids(record.cluster_id, 11)
    (member,) = read_raft_state(directories.staged).members
    assert release.ordinal_at(member.peer_urls) == 0
