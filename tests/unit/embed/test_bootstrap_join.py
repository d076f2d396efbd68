"""What a member asks of the cluster that it is to join; the cluster is a server that says so."""

import asyncio
import json
from collections.abc import Mapping
from pathlib import Path

import pytest

from kvorum.embed import Config, bootstrap
from kvorum.embed.bootstrap import resolve_initial_cluster
from kvorum.embed.tls import Security
from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG
from kvorum.peer.http import PeerConnection
from tests.support.dns import Zone
from tests.support.embed.clusters import member_of, new_url
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.idle_clock import IdleClock
from tests.unit.peer.transports import Handler, answer_head, fake_peer

OWN_URL = "http://127.0.0.1:1"


def answering(answers: Mapping[str, object]) -> Handler:
    """A peer port with these answers by path; what is not there is not found."""

    async def answer(head: bytes, _: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        found = answers.get(head.split()[1].decode())
        body = json.dumps(found).encode()
        status = "404 Not Found" if found is None else "200 OK"
        lines = ["X-Etcd-Cluster-ID: c1", f"Content-Length: {len(body)}", "Connection: close"]
        writer.write(answer_head(status, lines) + body)
        await writer.drain()
        writer.close()
        await writer.wait_closed()

    return answer


async def join(folder: Path, *, cluster_version: str, downgraded: bool | None) -> int:
    """Join as a member of 3.5. Returns the id of the cluster."""
    answers: dict[str, object] = {
        "/version": {"etcdserver": cluster_version, "etcdcluster": cluster_version},
        "/downgrade/enabled": downgraded,
    }
    async with fake_peer(answering(answers)) as url:
        answers["/members"] = [
            {"id": 1, "peerURLs": [url], "name": "a", "clientURLs": ["http://127.0.0.1:2"]},
            {"id": 2, "peerURLs": [OWN_URL]},
        ]
        config = Config(
            name="b",
            data_dir=folder,
            listen_peer_urls=(OWN_URL,),
            initial_cluster=f"a={url},b={OWN_URL}",
            initial_cluster_state="existing",
            emulated_version="3.5",
        )
        founded, own = (await resolve_initial_cluster(config, Security(config, NO_LOG), NO_LOG))()
        assert own.id == 2
        return founded.cluster_id


@pytest.mark.parametrize("downgraded", [False, None])
async def test_join_accepts_cluster_of_same_or_older_version(
    tmp_path: Path, downgraded: bool | None
) -> None:
    """Members before 3.5 know no downgrades."""
    for version in ("3.4.0", "3.5.0"):
        assert await join(tmp_path, cluster_version=version, downgraded=downgraded) == 0xC1


async def test_join_accepts_newer_cluster_only_during_downgrade(
    tmp_path: Path,
) -> None:
    assert await join(tmp_path, cluster_version="3.6.0", downgraded=True) == 0xC1
    for version, downgraded in (("3.6.0", False), ("3.7.0", True)):
        with pytest.raises(ConfigError, match="incompatible with current running cluster"):
            await join(tmp_path, cluster_version=version, downgraded=downgraded)


async def test_join_rejects_name_missing_from_initial_cluster(tmp_path: Path) -> None:
    config = Config(
        name="b",
        data_dir=tmp_path,
        initial_cluster=f"a={OWN_URL}",
        initial_cluster_state="existing",
    )
    with pytest.raises(ConfigError, match='couldn\'t find local name "b"'):
        await resolve_initial_cluster(config, Security(config, NO_LOG), NO_LOG)


async def silent(_: bytes, reader: asyncio.StreamReader, __: asyncio.StreamWriter) -> None:
    """Say nothing, until the other side goes."""
    await reader.read()


async def test_bootstrap_queries_silent_peers_concurrently(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, idle_clock: IdleClock
) -> None:
    """Their ports are open before they have started. All queries share one timeout."""
    monkeypatch.setattr(bootstrap, "PEER_QUERY_TIMEOUT_S", 0.2)
    async with fake_peer(silent) as first, fake_peer(silent) as second:
        config = Config(
            name="a",
            data_dir=tmp_path,
            initial_cluster=f"a={OWN_URL},b={first},c={second}",
            initial_advertise_peer_urls=(OWN_URL,),
        )
        started_s = idle_clock.now_s
        _, own = (await resolve_initial_cluster(config, Security(config, NO_LOG), NO_LOG))()
        assert own.name == "a"
        assert idle_clock.now_s - started_s == pytest.approx(0.2, abs=0.1)


async def test_bootstrapping_member_answers_peers_with_503(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else all that start at the same moment would wait for each other."""
    monkeypatch.setattr(bootstrap, "PEER_QUERY_TIMEOUT_S", 3600.0)
    asked = asyncio.Event()

    async def tell(head: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.set()
        await silent(head, reader, writer)

    async with fake_peer(tell) as other:
        own_url = new_url()
        member = member_of(tmp_path, "a", {"a": own_url, "b": other})
        start = asyncio.ensure_future(member.start())
        try:
            await asyncio.wait_for(asked.wait(), TIMEOUT_S)
            connection = PeerConnection(own_url, dial_timeout_s=TIMEOUT_S, io_timeout_s=TIMEOUT_S)
            answer = await connection.request("GET", "/members")
            connection.close()
            assert answer.status == 503
            assert not start.done()
        finally:
            start.cancel()
            await asyncio.wait((start,))


async def test_join_looks_up_only_the_urls_that_differ(tmp_path: Path, zone: Zone) -> None:
    zone.add("b.test", "A", "127.0.0.1")
    answers: dict[str, object] = {"/version": {"etcdserver": "3.6.0", "etcdcluster": "3.6.0"}}
    async with fake_peer(answering(answers)) as url:
        answers["/members"] = [
            {"id": 1, "peerURLs": [url]},
            {"id": 2, "peerURLs": ["http://b.test:1"]},
            {"id": 3, "peerURLs": ["http://down.test:1"]},
        ]
        config = Config(
            name="b",
            data_dir=tmp_path,
            initial_cluster=f"a={url},b={OWN_URL},c=http://down.test:1",
            initial_cluster_state="existing",
        )
        _, own = (await resolve_initial_cluster(config, Security(config, NO_LOG), NO_LOG))()
    assert own.id == 2
    assert zone.asked == ["b.test", "down.test"]  # the latter to ask that member for its version


async def test_start_can_be_cancelled_while_urls_are_compared(tmp_path: Path, zone: Zone) -> None:
    zone.silent.add("b.test")
    config = Config(name="b", data_dir=tmp_path, initial_cluster="b=http://b.test:2380")
    start = asyncio.create_task(resolve_initial_cluster(config, Security(config, NO_LOG), NO_LOG))
    await async_wait_until(lambda: zone.asked)
    assert start.cancel()


async def test_join_skips_a_member_that_is_still_joining(tmp_path: Path) -> None:
    """That member's own list is empty, and it knows of no downgrade."""
    answers: dict[str, object] = {"/version": {"etcdcluster": "3.6.0"}, "/downgrade/enabled": True}
    async with fake_peer(answering(answers)) as url:
        urls = {"a": new_url(), "b": url}
        answers["/members"] = [{"id": 1, "peerURLs": [urls["a"]]}, {"id": 2, "peerURLs": [url]}]
        first = member_of(tmp_path, "a", urls, initial_cluster_state="existing")
        starting = asyncio.ensure_future(first.start())
        try:
            await async_wait_until(lambda: first._serving)
            answers["/members"].append({"id": 3, "peerURLs": [OWN_URL]})
            flags = {"initial_cluster_state": "existing", "emulated_version": "3.5"}
            config = member_of(tmp_path, "c", urls | {"c": OWN_URL}, **flags).config
            initial_state = await resolve_initial_cluster(config, Security(config, NO_LOG), NO_LOG)
            assert initial_state()[1].id == 3
        finally:
            starting.cancel()
            await asyncio.gather(starting, return_exceptions=True)
