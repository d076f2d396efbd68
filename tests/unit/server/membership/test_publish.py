"""The version that members agree on, what is said of it in the log, and going down again."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import combinations
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from kvorum.cluster.members import Cluster
from kvorum.errors import (
    DowngradeInProgressError,
    InvalidDowngradeTargetError,
    NoInflightDowngradeError,
    StatusError,
    WrongDowngradeVersionError,
)
from kvorum.proto import entries
from kvorum.proto.membership_pb2 import DowngradeInfoSetRequest
from kvorum.proto.versions import EMULATED_MINORS, Version
from kvorum.server.membership.downgrade import DowngradeManager
from kvorum.server.membership.publish import Publisher
from kvorum.server.server import EtcdServer
from tests.support.server.fakes import Events, FakePeerApi, recording_log
from tests.support.server.members import running
from tests.support.waiting import async_wait_until
from tests.unit.server.clusters import open_cluster, url_of, voter

V3_4, V3_5, V3_6 = Version(3, 4), Version(3, 5), Version(3, 6)


def told(server: EtcdServer, others: FakePeerApi, cluster: Cluster) -> tuple[Publisher, Events]:
    """An announcer of `server` that leads this cluster, and its log."""
    log, events = recording_log()
    announcer = Publisher(
        1,
        server.options,
        server.client_urls,
        cluster,
        server.state,
        server.proposals,
        is_leader=lambda: True,
        queries=others,
        log=log,
    )
    return announcer, events


async def test_version_of_unreachable_peer_is_unknown(server: EtcdServer) -> None:
    others = FakePeerApi()
    others.versions_by_url = {url_of(2): "3.5.1"}
    with open_cluster(voter(1), voter(2), voter(3)) as cluster:
        announcer, events = told(server, others, cluster)
        assert await announcer.member_versions() == [Version(3, 6, 18), Version(3, 5, 1), None]
        assert "failed to get version" in events.messages


async def test_restarted_leader_is_ready_before_a_silent_peer_times_out(server: EtcdServer) -> None:
    others = FakePeerApi()
    others.versions = lambda _: asyncio.Event().wait()
    with open_cluster(voter(1), voter(2), voter(3)) as cluster:
        cluster.version = V3_6
        announcer, _ = told(server, others, cluster)
        announcer._member_id = server.member_id
        announcer.start_version_monitor()
        try:
            await asyncio.wait_for(announcer.publish(server.stopping), 30)
        finally:
            announcer.stop()


async def test_higher_peer_version_is_logged(tmp_path: Path) -> None:
    """Promise U6: docs/facts/promises.md, "Upgrading"."""
    others = FakePeerApi()
    others.versions_by_url = {url_of(2): "3.6.0"}
    async with running(tmp_path, emulated_version="3.5") as server:
        with open_cluster(voter(1), voter(2)) as cluster:
            announcer, events = told(server, others, cluster)
            await announcer.member_versions()
    assert events.fields_of("the local etcd version is not up-to-date") == {
        "local-member-version": "3.5.37"
    }
    assert events.fields_of("leader found higher-versioned member") == {
        "local-member-version": "3.5.37",
        "remote-member-id": "2",
        "remote-member-version": "3.6.0",
    }


# Downgrades.


class Asked:
    """The downgrades of a cluster whose log applies at once."""

    def __init__(self, cluster: Cluster, version: Version) -> None:
        self.cluster = cluster
        self.versions: list[Version | None] = [version]
        log, self.events = recording_log()
        self.downgrading = DowngradeManager(
            version,
            cluster,
            propose=self._propose,
            wait_linearizable=AsyncMock(),
            is_leader=lambda: True,
            member_versions=self._versions,
            log=log,
        )

    async def _propose(self, tag: bytes, request: DowngradeInfoSetRequest) -> bytes:
        assert tag == entries.DOWNGRADE_INFO_SET
        target = Version(3, 5) if request.enabled else None
        assert request.ver == "3.5.0" or not (request.enabled or self.cluster.downgrade_target)
        self.cluster.set_downgrade_target(target)
        return b""

    async def _versions(self) -> list[Version | None]:
        return self.versions


@asynccontextmanager
async def request_downgrade(
    version: Version = V3_6, current: Version | None = V3_6
) -> AsyncIterator[Asked]:
    with open_cluster(voter(1), voter(2)) as cluster:
        if current is not None:
            cluster.set_version(current)
        yield Asked(cluster, version)


async def test_downgrade_validate_enable_and_cancel() -> None:
    async with request_downgrade() as one:
        assert await one.downgrading.validate("3.5") == "3.6"
        assert one.cluster.downgrade_target is None
        assert await one.downgrading.enable("3.5.9") == "3.6"
        assert one.cluster.downgrade_target == V3_5
        with pytest.raises(DowngradeInProgressError):
            await one.downgrading.validate("3.5")
        assert await one.downgrading.cancel() == "3.6"
        assert one.cluster.downgrade_target is None


@pytest.mark.parametrize("target", ["3.6", "3.4", "2.5", "4.0"])
async def test_downgrade_target_must_be_previous_minor(target: str) -> None:
    async with request_downgrade() as one:
        with pytest.raises(InvalidDowngradeTargetError):
            await one.downgrading.enable(target)
        assert "reject downgrade request" in one.events.messages


@pytest.mark.parametrize("target", ["", "three", "3", "v3.5"])
async def test_downgrade_target_must_be_valid_version(target: str) -> None:
    async with request_downgrade() as one:
        with pytest.raises(WrongDowngradeVersionError):
            await one.downgrading.validate(target)


async def test_downgrade_needs_cluster_version() -> None:
    async with request_downgrade(current=None) as one:
        with pytest.raises(StatusError, match="cluster version not found during downgrade"):
            await one.downgrading.validate("3.5")


async def test_cancel_without_downgrade_fails_only_before_36() -> None:
    async with request_downgrade() as one:
        assert await one.downgrading.cancel() == "3.6"
    async with request_downgrade(version=V3_5, current=V3_5) as one:
        with pytest.raises(NoInflightDowngradeError):
            await one.downgrading.cancel()


async def test_downgrade_ends_when_all_members_are_downgraded() -> None:
    async with request_downgrade() as one:
        await one.downgrading.enable("3.5")
        one.versions = [V3_5, V3_5]
        await _round(one)
        assert one.cluster.downgrade_target == V3_5, "the cluster's version has not fallen yet"
        one.cluster.set_version(V3_5)
        for versions in ([V3_5, V3_6], [V3_5, None]):
            one.versions = list(versions)
            await _round(one)
            assert one.cluster.downgrade_target == V3_5
        assert one.events.messages.count("remotes server has mismatching etcd version") == 1
        one.versions = [V3_5, Version(3, 5, 9)]
        await _round(one)
        assert one.cluster.downgrade_target is None
        assert "the cluster has been downgraded" in one.events.messages


async def test_downgrade_below_35_ends_without_own_entry() -> None:
    async with request_downgrade(version=V3_5, current=V3_5) as one:
        one.cluster.set_downgrade_target(V3_4)
        one.versions = [V3_4, V3_4]
        await _round(one)
        assert one.cluster.downgrade_target == V3_4
        one.cluster.set_version(V3_4)
        assert one.cluster.downgrade_target is None
        assert one.cluster.version == V3_4
        one.cluster.restore()
        assert one.cluster.downgrade_target is None


async def _round(one: Asked) -> None:
    one.downgrading.round()
    await one.downgrading._monitor


async def test_storage_version_follows_downgrade_and_upgrade(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        await async_wait_until(lambda: server.state.cluster.version is not None)
        highest = server.state.cluster.version
        lower = Version(highest.major, highest.minor - 1)
        await server.membership.downgrading.enable(str(lower))
        server.membership.publisher.start_version_monitor()
        await async_wait_until(lambda: server.state.cluster.version == lower)
    async with running(tmp_path) as server:  # the permission survives a restart
        assert server.state.cluster.downgrade_target == lower
        await server.membership.downgrading.cancel()
        server.membership.publisher.start_version_monitor()
        await async_wait_until(lambda: server.state.cluster.version == highest)


async def test_downgrade_from_35_by_restart_as_34(tmp_path: Path) -> None:
    async with running(tmp_path, emulated_version="3.5") as server:
        await async_wait_until(lambda: server.state.cluster.version == V3_5)
        await server.membership.downgrading.enable("3.4")
        server.membership.publisher.start_version_monitor()
        assert server.state.cluster.downgrade_target == V3_4
    async with running(tmp_path, emulated_version="3.4") as server:
        server.membership.publisher.start_version_monitor()
        await async_wait_until(lambda: server.state.cluster.version == V3_4)
        assert server.state.cluster.downgrade_target is None
    async with running(tmp_path, emulated_version="3.4") as server:
        assert server.state.cluster.version == V3_4


@pytest.mark.parametrize(("emulated", "is_v2"), [("3.6", True), ("3.7", False)])
async def test_initial_cluster_version_is_a_v2_request_only_before_3_7(
    tmp_path: Path, emulated: str, is_v2: bool
) -> None:
    async with running(tmp_path, emulated_version=emulated) as server:
        with open_cluster(voter(1), voter(2)) as cluster:
            announcer, _ = told(server, FakePeerApi(), cluster)
            announcer._propose_v2 = AsyncMock()
            announcer._state = AsyncMock(usable_version=Version(3, 0))
            await announcer._agree()
    assert announcer._propose_v2.called == is_v2
    assert announcer._state.propose.called != is_v2


@pytest.mark.parametrize(("old", "new"), list(combinations(EMULATED_MINORS, 2)))
async def test_member_starts_at_every_older_cluster_version(
    tmp_path: Path, old: str, new: str
) -> None:
    """A restored snapshot keeps its cluster version, and a backup is verified by the newest."""
    for emulated in (old, new):
        async with asyncio.timeout(30), running(tmp_path, emulated_version=emulated) as server:
            assert server.state.cluster.version.short == emulated
