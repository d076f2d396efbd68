"""A cluster as its members tell it, ours and stock's."""

import asyncio
import shutil
from pathlib import Path
from random import Random

import pytest

from kvorum.client import Client
from kvorum.ops.status.cluster_status import (
    _find_stray_endpoints,
    _member_view,
    _view_of,
    fetch_cluster_status,
    member_client,
)
from kvorum.proto.rpc_pb2 import NOSPACE, AlarmRequest, Member, MemberListResponse, StatusResponse
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster
from tests.support.ops_cli import FAILED, REFUSED, answer_of, kvorum
from tests.support.seeds import SEED
from tests.support.servers import free_port, start_server
from tests.support.stock import require_stock_35


def test_restored_member_that_was_never_started_is_not_said_to_be_another() -> None:
    restored = Member(ID=1, name="m1", peerURLs=["http://m1:2380"])
    assert "has not been started" in _member_view(restored, 1, [], {}).error


def test_endpoint_without_a_member_is_stray_unless_it_is_a_problem_already() -> None:
    def status(cluster_id: int, member_id: int) -> StatusResponse:
        return StatusResponse(header={"cluster_id": cluster_id, "member_id": member_id})

    responses = {
        "http://m1:2379": status(9, 1),
        "http://m2:2379": "connection refused",
        "m2:2379": "connection refused",
        "balancer:2379": status(9, 1),
        "foreign:2379": status(8, 5),
        "dead:2379": "connection refused",
        "removed:2379": status(9, 3),
    }
    members = [Member(ID=n, name=f"m{n}", clientURLs=[f"http://m{n}:2379"]) for n in (1, 2)]
    listed = MemberListResponse(header={"cluster_id": 9}, members=members)
    view = _view_of(listed, [*responses], responses)
    stray = dict(_find_stray_endpoints(view, [*responses], responses))
    assert [*stray] == ["dead:2379", "removed:2379"]


@pytest.mark.integration
async def test_mixed_cluster_status_reports_dead_members() -> None:
    with start_cluster(["kvorum3.5", "stock3.5", "stock3.5"]) as cluster:
        leader = cluster.wait_leader()
        async with Client(cluster.endpoints[:1]) as client:
            view = await fetch_cluster_status(client)
            assert {one.name for one in view.healthy} == {"m1", "m2", "m3"}
            assert view.find_problems() == []
            assert view.leader_id == cluster.status(leader).header.member_id
            (second,) = view.named("m2")
            async with member_client(client, second) as alone:
                reported = await alone.maintenance.status()
            assert reported.header.member_id == second.id

            cluster.kill(2)
            cluster.wait_leader()
            view = await fetch_cluster_status(client)
            (problem,) = view.find_problems()
            assert problem.startswith("m3 is unreachable: ")
            assert view.has_quorum

            cluster.kill(1)
            view = await fetch_cluster_status(client)
            assert not view.has_quorum
            assert [one.name for one in view.members if one.status] == ["m1"]


@pytest.mark.extended
async def test_leader_changes_neither_look_like_lost_quorum_nor_hide_an_alarm() -> None:
    random = Random(SEED)

    def move_leader(cluster: Cluster) -> None:
        for _ in range(20):
            cluster.move_leader((cluster.wait_leader() + random.choice((1, 2))) % 3)

    async def follow(client: Client, moving: asyncio.Future) -> None:
        while not moving.done():
            view = await fetch_cluster_status(client)
            assert view.has_quorum
            assert [alarm.alarm for alarm in view.alarms] == [NOSPACE] or view.alarms_error

    with start_cluster(["kvorum3.5", "stock3.5", "kvorum3.5"]) as cluster:
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=1, alarm=NOSPACE)
        with Calls(cluster.targets[0]) as calls:
            calls.alarm_call(alarm)
        async with Client(cluster.endpoints) as client:
            moving = asyncio.ensure_future(asyncio.to_thread(move_leader, cluster))
            try:
                await asyncio.gather(*(follow(client, moving) for _ in range(8)))
            finally:
                await moving


async def foreign_among(*endpoints: str) -> tuple[str, ...]:
    async with Client(endpoints) as client:
        return (await fetch_cluster_status(client)).foreign_endpoints


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["kvorum", "stock3.5"])
async def test_copies_of_one_data_directory_are_separate_clusters(
    kind: str, tmp_path: Path
) -> None:
    program = kind if kind == "kvorum" else str(require_stock_35().etcd)
    quick = ["--heartbeat-interval=20", "--election-timeout=100"]
    with start_server(program, data_dir=tmp_path / "a", extra_flags=quick) as first:
        alias = first.client_url.replace("127.0.0.1", "localhost")
        assert await foreign_among(first.client_url, alias) == ()
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    with (
        start_server(program, data_dir=tmp_path / "a", extra_flags=quick) as first,
        start_server(program, data_dir=tmp_path / "b", extra_flags=quick) as second,
    ):
        (sentence,) = await foreign_among(first.client_url, second.client_url)
        assert "are separate copies of member" in sentence


@pytest.mark.integration
async def test_hung_first_endpoint_is_reported_beside_the_healthy_members() -> None:
    with start_cluster() as cluster:
        cluster.move_leader(1)
        cluster.pause(0)
        async with Client(cluster.endpoints) as client:
            view = await fetch_cluster_status(client)
    assert [member.name for member in view.healthy] == ["m2", "m3"]
    assert view.members[0].status is None


@pytest.mark.integration
async def test_member_started_with_force_new_cluster_is_a_separate_cluster() -> None:
    with start_cluster() as cluster:
        assert await foreign_among(*cluster.endpoints) == ()
        alone = (cluster.wait_leader() + 1) % 3
        # Out of the others' reach: it would tell them that they are removed.
        elsewhere = f"--listen-peer-urls=http://127.0.0.1:{free_port()}"
        cluster.members[alone].extra_flags += ["--force-new-cluster", elsewhere]
        cluster.restart(alone)
        for endpoints in (cluster.endpoints, cluster.endpoints[::-1]):
            sentences = await foreign_among(*endpoints)
            assert sentences
            assert all("a separate cluster with the same id" in one for one in sentences)


@pytest.mark.integration
def test_endpoints_of_two_clusters_are_reported_and_refuse_every_change() -> None:
    with start_server() as first, start_server() as second:
        at = f"--endpoints={first.client_url},{second.client_url}"
        findings = answer_of("doctor", at, "--sample-time=0", code=FAILED)["findings"]
        assert [one["subject"] for one in findings if one["severity"] == "problem"] == ["endpoints"]
        for line in (
            "member add m2 --peer-url=http://127.0.0.1:1 --wait=1s",
            "member remove m1",
            "defrag --skip-healthcheck-cluster-endpoints",
            "upgrade run --dry-run",
            "keys rollback a --to-revision=1",
            "keys undelete a",
            "recover-quorum",
        ):
            done = kvorum(*line.split(), at)
            assert (done.returncode, "belongs to cluster" in done.stderr) == (REFUSED, True), line
