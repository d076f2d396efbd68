"""Automatic recovery from NOSPACE in the middle of a rolling upgrade."""

from kvorum.client import Client
from kvorum.server.maintenance import nospace
from tests.support.embed.clusters import member_of, new_url
from tests.support.embed.quota import FULL, OPTIONS, QUOTA, fill, log_of
from tests.support.releases import WITH_LAYOUT_2
from tests.support.servers import free_port, start_server
from tests.support.waiting import async_wait_until


async def test_older_follower_with_live_data_is_not_defragmented(tmp_path, monkeypatch) -> None:
    """It would obey each of the leader's requests, and copy the same file every minute."""
    monkeypatch.setattr("kvorum.server.maintenance.maintenance.RECOVERY_POLL_INTERVAL_S", 0.2)
    port = free_port()
    peers = {"m1": f"http://127.0.0.1:{port}", "m2": new_url()}
    flags = [
        f"--initial-cluster=m1={peers['m1']},m2={peers['m2']}",
        f"--quota-backend-bytes={QUOTA}",
        "--kvorum-nospace-auto-recovery",
        "--election-timeout=10000",
    ]
    options = {"quota_backend_bytes": QUOTA, "kvorum_nospace_auto_recovery": True}
    env = WITH_LAYOUT_2[0].extract().variables
    with start_server(extra_flags=flags, env=env, peer_port=port, wait=False) as older:
        async with (
            member_of(tmp_path, "m2", peers, **options) as member,
            Client(member.client_urls, options=OPTIONS) as client,
            Client([older.target], options=OPTIONS) as other,
        ):
            await other.kv.put(b"ready")
            if not member.server.node.is_leader():
                await other.maintenance.move_leader(member.server.state.member_id)
            events = log_of(member)
            await fill(other, keys=1000)
            await async_wait_until(
                lambda: FULL in events.messages and "m1 uses" in events.fields_of(FULL)["reason"]
            )
            monkeypatch.setattr(nospace, "RETRY_S", 0)
            for _ in range(3):
                await member.server.maintenance.nospace_recovery._try()
            assert "defragmenting" not in older.log_text()
            await client.maintenance.defragment(older.target)
            await async_wait_until(lambda: "defragmenting" in older.log_text())
