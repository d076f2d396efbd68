"""Stock etcd fills pages less well, so its defragmentation can grow a file that Kvorum wrote."""

import re
from random import Random

import pytest

from kvorum.proto.rpc_pb2 import NOSPACE, AlarmRequest, PutRequest, RequestOp, TxnRequest
from tests.runbook.test_migrate_command import back_to, migrate
from tests.support.calls import Calls
from tests.support.cluster import command_of, start_cluster
from tests.support.forking import NEW_PROCESS
from tests.support.ops_cli import DONE, FAILED, REFUSED, answer_of, kvorum
from tests.support.params import extended
from tests.support.runbook.endpoints import at

pytestmark = pytest.mark.integration

QUOTA = 4_000_000
FLAGS = [f"--quota-backend-bytes={QUOTA}"]


def fill(cluster, least, most, total_bytes):
    """Put keys in another order than their names', each twice. Defragment the members."""
    rng = Random(1)
    with Calls(cluster.targets[0]) as calls:
        for batch in range(total_bytes // (25 * (least + most + 100))):
            values = (bytes(rng.randint(least, most)) for _ in range(50))
            puts = (
                PutRequest(key=b"%d/%d" % (n, batch // 2), value=value)
                for n, value in enumerate(values)
            )
            calls.txn_call(TxnRequest(success=[RequestOp(request_put=put) for put in puts]))
        calls.compact(5)
    answer_of("defrag", at(cluster), "--cluster")


@pytest.mark.parametrize(("least", "most"), [(2100, 2100), extended(1000, 3000)])
def test_way_back_is_refused_with_the_size_that_stock_then_has(least, most):
    with start_cluster(["kvorum"], flags=FLAGS, env=NEW_PROCESS) as cluster:
        fill(cluster, least, most, 3_000_000)
        done = kvorum(*migrate(cluster, *back_to("3.6")))
        assert (done.returncode, "--skip-check=quota" in done.stderr) == (REFUSED, True)
        usage = int(re.search(r"(\d+)% of its quota", done.stderr)[1]) / 100
        wanted = int(re.search(r"--quota-backend-bytes=(\d+)", done.stderr)[1])
        dry_run = migrate(cluster, *back_to("3.6"), "--dry-run")
        assert kvorum(*dry_run, "--skip-check=quota").returncode == DONE
        with Calls(cluster.targets[0]) as calls:
            for action in (AlarmRequest.ACTIVATE, AlarmRequest.DEACTIVATE):
                member_id = cluster.status(0).header.member_id
                calls.alarm_call(AlarmRequest(action=action, memberID=member_id, alarm=NOSPACE))
                is_open = kvorum(*dry_run).returncode == DONE
                assert is_open == (action == AlarmRequest.ACTIVATE)

        start_on_stock(cluster, 0)
        done = kvorum("defrag", at(cluster))
        assert (done.returncode, "beyond its quota" in done.stderr) == (FAILED, True)
        assert cluster.status(0).dbSize == pytest.approx(usage * QUOTA, rel=0.05)
        assert cluster.status(0).dbSize < 0.7 * wanted


def start_on_stock(cluster, index):
    cluster.stop(index)
    cluster.members[index].command, _ = command_of("stock3.6")
    cluster.restart(index)


def test_way_back_is_open_for_a_large_file_that_would_not_grow():
    with start_cluster(["kvorum"], flags=FLAGS, env=NEW_PROCESS) as cluster:
        fill(cluster, 200, 200, 3_000_000)
        assert cluster.status(0).dbSizeInUse > QUOTA / 2
        assert kvorum(*migrate(cluster, *back_to("3.6"), "--dry-run")).returncode == DONE


@pytest.mark.extended
def test_defrag_stops_after_the_first_file_that_outgrows_its_quota():
    with start_cluster(flags=FLAGS) as cluster:
        fill(cluster, 2100, 2100, 3_000_000)
        for index in range(3):
            start_on_stock(cluster, index)
            cluster.wait_healthy()
        told = answer_of("defrag", at(cluster), "--cluster", code=FAILED)
        assert [one["outcome"] for one in told["members"]] == ["failed"]
        assert sum(cluster.status(index).dbSize > QUOTA for index in range(3)) == 1
