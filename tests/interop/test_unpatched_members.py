"""Members that apply what RBAC forbids: unpatched stock, and Kvorum 0.4.0."""

import json
from types import SimpleNamespace

import pytest

from kvorum.ops.status.http_probes import probe_member
from kvorum.ops.verify.unpatched_members import find_leaking
from tests.support.cluster import command_of, start_cluster, start_member
from tests.support.ops_cli import kvorum
from tests.support.random_requests import PASSWORD, Connection, Refused
from tests.support.releases import RELEASES

CHEAP = "--bcrypt-cost=4"
GRANTS = {"app": {b"a": "READWRITE"}}
FORBIDDEN = [{"request_txn": {"success": [{"request_put": {"key": b"secret"}}]}}]
DENIAL = "denied a transaction that unpatched members apply"


def run(server, *arguments):
    return kvorum(*arguments, f"--endpoints={server.client_url}", f"--user=root:{PASSWORD}")


def named_by_doctor(server):
    findings = json.loads(run(server, "doctor", "--sample-time=0s", "--output=json").stdout)[
        "findings"
    ]
    return [(one["target"], one["value"]) for one in findings if one["check"] == "RBAC bypass"]


def has_secret(server):
    with Connection(server) as member:
        return bool(member.call("Range", member.login("root"), key=b"secret").kvs)


@pytest.mark.parametrize(("kind", "patched"), [("stock3.5.1", "3.5.30"), ("stock3.4", "3.4.44")])
def test_unpatched_stock_blocks_a_migration_only_with_limited_users(kind, patched):
    with start_member(kind, CHEAP) as server, Connection(server) as member:
        member.enable_auth({})
        assert run(server, "migrate", "--dry-run").returncode == 0
        member.call("UserAdd", member.login("root"), name="app", password=PASSWORD)
        refused = run(server, "migrate", "--dry-run")
        assert refused.returncode == 3
        assert f"Upgrade it to etcd {patched} or later" in refused.stderr
        assert run(server, "migrate", "--dry-run", "--skip-check=rbac").returncode == 0
        member.call("AuthDisable", member.login("root"))
        assert run(server, "migrate", "--dry-run").returncode == 0


@pytest.mark.parametrize(
    ("version", "metrics", "fixed_in"),
    [
        ("3.4.45", "\netcd_", ["etcd 3.5.37"]),
        ("3.6.17", "\netcd_", ["etcd 3.6.18"]),
        ("3.7.4", "\netcd_", ["etcd 3.7.5"]),
        ("3.6.18", "\netcd_", []),
        ("3.6.16", "\nkvorum_", []),
    ],
)
def test_stock_releases_with_the_read_bypass_are_named(version, metrics, fixed_in):
    member = SimpleNamespace(id=1, label="m1", status=SimpleNamespace(version=version))
    found = find_leaking(SimpleNamespace(members=[member]), {1: SimpleNamespace(metrics=metrics)})
    assert [one.fixed_in for one in found] == fixed_in


def test_write_that_unpatched_stock_acknowledges_is_denied_logged_and_counted():
    with start_cluster(("stock3.5.1", "kvorum3.5"), flags=[CHEAP]) as cluster:
        stock, ours = cluster.members
        cluster.wait_version(1, "3.5")
        with Connection(stock) as member:
            member.enable_auth(GRANTS)
            assert named_by_doctor(stock) == [("m1", "etcd 3.5.1")] * 2  # it also leaks keys
            binary = f"--binary={command_of('stock3.5.1')[0][0]}"
            back = run(stock, "migrate", "--to=etcd", "--local", binary, "--dry-run")
            assert "blocker: --binary (etcd 3.5.1)" in back.stderr
            member.call("Txn", member.login("app"), success=FORBIDDEN)
        assert (has_secret(stock), has_secret(ours)) == (True, False)
        cluster.wait_log(1, DENIAL)
        assert probe_member(ours.client_url, None).values["kvorum_auth_strict_denials_total"] == 1


def test_denied_write_in_the_wal_of_0_4_0_is_not_replayed():
    release = next(one for one in RELEASES if one.commit.startswith("9cd7f6e8")).extract()
    with start_cluster(("stock3.5", "kvorum3.5"), flags=[CHEAP], env=release.variables) as cluster:
        stock, ours = cluster.members
        cluster.wait_version(1, "3.5")
        cluster.move_leader(0)
        cluster.stop(1)
        ours.extra_flags.append("--backend-batch-interval=1h")  # only the WAL gets the entry
        cluster.restart(1)
        with Connection(stock) as member:
            member.enable_auth(GRANTS)
            with pytest.raises(Refused, match="permission denied"):
                member.call("Txn", member.login("app"), success=FORBIDDEN)
        assert has_secret(ours)
        cluster.kill(1)
        ours.env = {}
        cluster.restart(1)
        cluster.wait_log(1, DENIAL)
        assert not has_secret(ours)
        assert named_by_doctor(stock) == []
