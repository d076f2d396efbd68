"""The ports of a member: gRPC and plain HTTP together or apart, and the ports for metrics."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest

from kvorum.client import Client
from kvorum.config.gates import feature_values
from kvorum.embed import Member
from kvorum.errors import ConfigError
from kvorum.rpc import admission
from kvorum.server.scheduling.time_budget import Background, call_in_turn
from tests.support.servers import free_port
from tests.support.waiting import TIMEOUT_S
from tests.unit.embed.test_member import ANY_PORT, config_of


async def ask(url: str, path: str) -> str:
    """The whole answer to a request; empty: the connection was closed without one."""
    host, port = url.removeprefix("http://").split(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(f"GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n".encode())
    try:
        return (await asyncio.wait_for(reader.read(), TIMEOUT_S)).decode()
    except ConnectionResetError:
        return ""
    finally:
        writer.close()


async def test_grpc_and_http_share_port_unless_configured_apart(tmp_path: Path) -> None:
    async with Member(config_of(tmp_path / "one")) as member:
        assert '"health":"true"' in await ask(member.client_urls[0], "/health")
        assert member.http_urls == ()
    apart = config_of(tmp_path / "two", listen_client_http_urls=ANY_PORT)
    async with Member(apart) as member:
        assert await ask(member.client_urls[0], "/health") == ""
        assert '"health":"true"' in await ask(member.http_urls[0], "/health")
        async with Client(member.client_urls) as client:
            await client.kv.put(b"k", b"v")
        assert "etcd_mvcc_put_total 1\n" in await ask(member.http_urls[0], "/metrics")


async def test_metrics_port_serves_probes_and_metrics(tmp_path: Path) -> None:
    config = config_of(tmp_path, listen_metrics_urls=ANY_PORT, metrics="extensive")
    async with Member(config) as member:
        (url,) = member.metrics_urls
        assert "ok\n" in await ask(url, "/livez")
        assert "grpc_server_handling_seconds_bucket" in await ask(url, "/metrics")
        assert " 404 " in await ask(url, "/version")
    with pytest.raises(OSError, match=r"refused|Connect"):
        await ask(url, "/livez")


@pytest.mark.parametrize("backlog", ["long work", "watcher"])
async def test_backlog_of_a_new_client_holds_back_only_the_client_port(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, backlog: str
) -> None:
    def work(owner: object) -> None:
        if owner in owners:
            call_in_turn(lambda: work(owner), owner)

    async def connect(url: str) -> asyncio.StreamReader:
        host, port = url.removeprefix("http://").split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        stack.callback(writer.close)
        writer.write(f"GET /version HTTP/1.1\r\nhost: {host}\r\n\r\n".encode())
        return reader

    for clock in ("monotonic_s", "cpu_s"):
        monkeypatch.setattr(admission, clock, lambda: 0.0)
    peer_urls, count = (f"http://127.0.0.1:{free_port()}",), admission.WINDOW_MIN + 2
    config = config_of(tmp_path, listen_metrics_urls=ANY_PORT, listen_peer_urls=peer_urls)
    async with Member(config) as member, AsyncExitStack() as stack, asyncio.timeout(TIMEOUT_S):
        first = await stack.enter_async_context(Client(member.client_urls))
        await first.kv.put(b"key", b"")
        (connection,) = member._serving.client[0].connections
        owners, state = {connection.owner, Background.COMPACTION}, member.server.state
        stack.callback(owners.clear)
        work(Background.COMPACTION)
        if backlog == "long work":
            work(connection.owner)
            end_backlog = partial(owners.remove, connection.owner)
        else:
            state._watch_scheduled, end_backlog = True, state._sync_watches
            watcher = await stack.enter_async_context(first.watch(b"key", start_revision=1))
            await watcher.wait_created()
        clients = [await connect(member.client_urls[0]) for _ in range(count)]
        for url in (*peer_urls, *member.metrics_urls) * count:
            assert await (await connect(url)).readline()
        metrics = await ask(member.metrics_urls[0], "/metrics")
        assert "kvorum_client_connections_waiting 3\n" in metrics
        end_backlog()
        for client in clients:
            assert b" 200 " in await client.readline()


async def test_metrics_port_in_use_fails_before_any_write(tmp_path: Path) -> None:
    taken = f"http://127.0.0.1:{free_port()}"
    async with Member(config_of(tmp_path / "one", listen_metrics_urls=(taken,))):
        other = Member(config_of(tmp_path / "two", listen_metrics_urls=(taken,)))
        with pytest.raises(ConfigError, match="bind: address already in use"):
            await other.start()
    assert not (tmp_path / "two").exists()


def test_feature_gates_are_exported_with_state(tmp_path: Path) -> None:
    values = feature_values(config_of(tmp_path, lease_checkpoint=True))
    told = values["etcd_server_feature_enabled"]
    assert told["LeaseCheckpoint", "ALPHA"] == 1
    assert told["LeaseCheckpointPersist", "ALPHA"] == 0
    assert told["TxnModeWriteWithSharedBuffer", "BETA"] == 1
    assert told["InitialCorruptCheck", "ALPHA"] == 0
