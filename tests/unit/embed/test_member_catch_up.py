"""Members that are new or were away, until they serve, and are of use."""

import logging
from pathlib import Path

import pytest

from kvorum.embed import Member
from tests.support.embed.clusters import cluster_of_three, member_of, new_url, slow_down
from tests.support.server.members import put_many
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.usefixtures("forked_workers")

SHORT_LOG = {"snapshot_count": 20, "snapshot_catchup_entries": 5}
MANY = 100
"""Entries that such a log does not reach back over."""


@pytest.mark.slow
async def test_member_is_published_by_snapshot_after_rejoining(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Its own entry is in the snapshot, and never comes by itself. It served nobody for 7 s."""
    caplog.set_level(logging.INFO, "kvorum")
    async with cluster_of_three(tmp_path, **SHORT_LOG) as members:
        leader, away = members[0].server, members[2]
        last = away.server.state.applied.index
        await away.stop()
        await put_many(leader, MANY)
        await async_wait_until(lambda: leader.node._storage.first_index() > last + 1)
        await away.start()
        assert "applied snapshot" in caplog.text
        assert "failed to publish local member to cluster" not in caplog.text


@pytest.mark.slow
async def test_learner_can_be_promoted_right_after_start(tmp_path: Path) -> None:
    """Whether it needs the leader's snapshot to start, or only its log."""
    flags = {**SHORT_LOG, "strict_reconfig_check": False}  # which wants 5 s of connections
    async with cluster_of_three(tmp_path, **flags) as members:
        slow_down(members[0], 0.05)  # so that it is the last to know that the learner has started
        leader, urls = members[0].server, {m.config.name: peer_url(m) for m in members}
        api = leader.api
        for entries in (0, 50):
            await put_many(leader, entries)
            for number in range(2):
                name = f"l{entries}-{number}"
                url = new_url()
                added = await api.member_add((url,), is_learner=True)
                await until_known(members, added["ID"])
                existing = {"initial_cluster_state": "existing", **flags}
                member = member_of(tmp_path, name, {**urls, name: url}, **existing)
                await member.start()
                try:
                    await api.member_promote(added["ID"])
                    await api.member_remove(added["ID"])
                finally:
                    await member.stop()


async def until_known(members: list[Member], member_id: int) -> None:
    """Return when whomever the new member asks tells it of itself."""
    await async_wait_until(lambda: all(m.server.state.cluster.member(member_id) for m in members))


def peer_url(member: Member) -> str:
    return member.config.initial_advertise_peer_urls[0]
