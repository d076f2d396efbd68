"""The oldest and the newest stock etcd: rolling upgrades beside Kvorum, and `kvorum`'s commands."""

import pytest

from tests.support.cluster import start_cluster
from tests.support.ops_cli import REFUSED, answer_of, kvorum
from tests.support.params import extended
from tests.support.random_requests import Connection
from tests.support.robustness.replacing import change_program
from tests.support.runbook.endpoints import at
from tests.support.runbook.writer import Writer
from tests.support.stock import require_stock, start_stock_etcd


def become(cluster, index, kind):
    """Stop a member, and start another program on its data."""
    cluster.stop(index)
    change_program(cluster, index, kind)
    cluster.restart(index)


@pytest.mark.parametrize(
    ("old", "new", "position"),
    [
        extended("3.5", "3.6", 1),
        *(
            extended(*pair, index)
            for pair in (("3.2", "3.3"), ("3.6", "3.7"))
            for index in range(3)
        ),
    ],
)
def test_rolling_upgrade_works_with_kvorum_among_stock(old, new, position):
    names = ["kvorum" if index == position else "stock" for index in range(3)]
    with start_cluster([name + old for name in names]) as cluster:
        cluster.wait_version(0, old)
        with Writer(cluster.endpoints) as writer:
            become(cluster, 0, names[0] + new)
            become(cluster, 0, names[0] + old)  # until the last member has moved, one can go back
            for index, name in enumerate(names):
                cluster.wait_version(index, old)
                become(cluster, index, name + new)
            for index in range(3):
                cluster.wait_version(index, new)
        cluster.wait_equal_hashes()
        assert writer.acknowledged
        assert not any(map(writer.missing, cluster.targets))


@pytest.mark.extended
def test_bootstrap_with_stock_37_publishes_all_names():
    with start_cluster(["kvorum3.7", "kvorum3.7", "stock3.7"]) as cluster:
        cluster.wait_version(2, "3.7")
        with Connection(cluster.members[2]) as stock:
            listed = stock.call("MemberList", linearizable=True).members
        assert sorted(one.name for one in listed) == ["m1", "m2", "m3"]


@pytest.mark.extended
@pytest.mark.parametrize("version", ["3.2", "3.3", "3.7"])
def test_commands_work_or_name_unsupported_version(version, tmp_path):
    store, is_old = f"--store={tmp_path / 'store'}", version != "3.7"
    (tmp_path / "store").mkdir()
    with start_cluster([f"stock{version}"]) as cluster:
        with Connection(cluster.members[0]) as member:
            for value in (b"1", b"2", b"3"):
                member.call("Put", key=b"/a/b", value=value)
            member.call("Compact", revision=3)
            member.call("Put", key=b"/a/c", value=b"1")
            member.call("DeleteRange", key=b"/a/c")
        for words, is_refused in (
            (["member", "list"], False),
            (["member", "add", "x", "--peer-url=http://127.0.0.1:1", "--dry-run"], is_old),
            (["doctor"], False),
            (["keys", "top"], False),
            (["keys", "tree"], False),
            (["keys", "history", "/a/b"], False),
            (["keys", "undelete", "/a/c"], False),
            (["keys", "rollback", "/a/b", "--to-revision=3"], version == "3.2"),
            (["backup", "--once", store], version == "3.2"),
            (["defrag", "--defrag-rule=dbSizeFree >= 0"], is_old),
            (["defrag"], False),
        ):
            done = kvorum(*words, at(cluster))
            assert done.returncode == REFUSED * is_refused, (words, done.stdout, done.stderr)
            assert not is_refused or f"a member runs {version}" in done.stderr
    if version != "3.2":
        restored = tmp_path / "restored"
        answer_of("restore", store, f"--data-dir={restored}", f"--for-stock={version}")
        with start_stock_etcd(require_stock(version), data_dir=restored) as stock:
            assert stock.etcdctl("get", "/a/b", "--print-value-only") == "2\n"


@pytest.mark.extended
def test_doctor_compares_32_members_without_hash_kv():
    with start_cluster(["kvorum3.2", "stock3.2", "stock3.2"]) as cluster:
        assert "equal on 3 members" in kvorum("doctor", at(cluster), "--output=json").stdout
