"""`kvorum migrate --to=etcd` stops no member whose files lack something for stock etcd."""

import pytest

from kvorum.ops.maintenance.target import Target
from kvorum.ops.status.http_probes import HttpProbe, probe_member
from kvorum.ops.upgrade.migration import check_way_back
from kvorum.proto.versions import Version
from tests.runbook.test_migrate_command import back_to, migrate
from tests.support.cluster import start_cluster
from tests.support.interop.v2 import v2
from tests.support.ops_cli import REFUSED, kvorum


def problems_from_afar(member):
    probe = probe_member(member.client_url, None)
    findings = check_way_back(member.name, Target(Version(3, 5)), probe, None)
    return [finding.problem for finding in findings if finding.blocks]


def check_refusal(cluster, text):
    done = kvorum(*migrate(cluster, *back_to("3.5")))
    assert (done.returncode, text in done.stderr) == (REFUSED, True), done.stderr
    assert len(cluster.running()) == len(cluster.members)
    (problem,) = problems_from_afar(cluster.members[0])
    assert text in problem


@pytest.mark.extended
def test_member_that_lacks_v2_data_is_refused_until_that_is_deleted():
    with start_cluster(
        ["kvorum3.5", "stock3.5"], flags_of=lambda index, _: ["--enable-v2"] * index
    ) as cluster:
        v2(cluster.members[1], "PUT", b"value=precious")
        cluster.wait_log(0, "neither replicates nor expires")
        check_refusal(cluster, "the cluster has v2 data")
        v2(cluster.members[1], "DELETE")
        cluster.wait_log(0, "v2 data has been deleted")
        assert not problems_from_afar(cluster.members[0])


@pytest.mark.parametrize(("minor", "blocks"), [(5, [True]), (6, [])])
def test_member_out_of_sight_blocks_where_v2_data_can_exist(minor, blocks):
    findings = check_way_back("m1", Target(Version(3, minor)), HttpProbe(), None)
    assert [finding.blocks for finding in findings] == blocks
