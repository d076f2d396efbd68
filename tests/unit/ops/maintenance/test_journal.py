"""The journal of a rolling operation."""

import pytest

from kvorum.ops.maintenance.journal import RestartEntry, open_journal
from kvorum.ops.maintenance.target import Target
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.upgrade.swaps import file_swap, resume_swap
from kvorum.ops.verify.baseline import ClusterBaseline
from kvorum.ops.verify.key_digest import KeyDigest
from kvorum.proto.versions import Version

URL = "http://10.0.0.1:2379"
BASELINE = ClusterBaseline(
    cluster_id=2**64 - 1,
    member_ids=frozenset({1, 2**63}),
    revision=9,
    hash=7,
    auth_revision=1,
    raft_index=20,
    keys=KeyDigest(2, ((b"\xff", 1), (b"\xff\0", 2))),
    accounts={"user 'a'": 3},
)


@pytest.fixture
def journal(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    journal = open_journal("", BASELINE.cluster_id, [URL], tmp_path)
    journal.cluster_id, journal.baseline, journal.endpoints = BASELINE.cluster_id, BASELINE, [URL]
    old, new = Target(Version(3, 5), "etcd"), Target(Version(3, 5), "kvorum")
    journal.entries = [RestartEntry(id=1, label="m", old=old, new=new, swap={"a": "\udcff"})]
    journal.save()
    return journal


MATCHES = [(BASELINE.cluster_id, "b"), (0, URL), (5, URL)]


@pytest.mark.parametrize(("cluster_id", "url"), MATCHES)
def test_journal_is_found_by_cluster_id_or_endpoint(journal, cluster_id, url, tmp_path):
    found = open_journal("", cluster_id, [url], tmp_path)
    assert (found.baseline, found.entries) == (BASELINE, journal.entries)
    assert not open_journal("", 5, ["b"], tmp_path).entries
    assert journal.path.stat().st_mode & 0o077 == 0


@pytest.mark.parametrize(("cluster_id", "url"), MATCHES)
def test_other_operations_see_only_a_journal_with_a_loss(journal, cluster_id, url):
    assert open_journal("defrag", cluster_id, [url]).others == []
    journal.loss = "in a step"
    journal.save()
    own = open_journal("defrag", cluster_id, [url])
    assert (own.entries, [other.loss for other in own.others]) == ([], ["in a step"])
    assert open_journal("defrag", 5, ["b"]).others == []


def test_second_run_is_refused(journal, tmp_path):
    second = open_journal("", 0, [URL], tmp_path)
    with journal.locked(), pytest.raises(RefusedError, match="another"), second.locked():
        pass


@pytest.mark.parametrize("content", ["", "[]", '{"format": 3}', '{"format": 1, "baseline": 1}'])
def test_damaged_journal_is_refused_by_path(journal, content, tmp_path):
    journal.path.write_text(content)
    with pytest.raises(RefusedError, match=journal.path.name):
        open_journal("", BASELINE.cluster_id, [], tmp_path)


def test_journal_falls_back_without_a_writable_home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", "/dev/null")
    assert open_journal("", 1, [], tmp_path).path.parent == tmp_path
    assert open_journal("defrag", 1, []).path is None


def test_resumed_rollback_restores_manifest_unless_it_was_edited(tmp_path):
    path = tmp_path / "etcd.yaml"
    path.write_bytes(b"old \xff\r\n")
    swap = file_swap(path, "new")
    swap.apply()
    assert resume_swap(swap.record, (1, 1), path, local=False).roll_back is None
    resume_swap(swap.record, (1, 1), path, local=True).roll_back()
    assert path.read_bytes() == b"old \xff\r\n"
    path.write_text("edited")
    assert resume_swap(swap.record, (1, 1), path, local=True).roll_back is None
