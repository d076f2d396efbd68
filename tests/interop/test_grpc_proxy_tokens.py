"""A token ends behind `grpc-proxy`: the client learns that it must log in, and loses no watch."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import grpc.aio
import pytest

from kvorum.client import Client
from kvorum.client.calls.methods import WATCH
from kvorum.proto.rpc_pb2 import PutRequest, WatchCreateRequest, WatchRequest
from tests.interop.test_grpc_proxy import DEADLINE_S, SLOW_BYTES, SLOW_EVENTS, watchers_of
from tests.support.proxy_processes import ProxyProcess, start_proxy
from tests.support.random_requests import PASSWORD, Connection, jwt_flag
from tests.support.servers import Server, start_server
from tests.support.waiting import async_wait_until

Site = tuple[Server, ProxyProcess]


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Site]:
    flags = ["--bcrypt-cost=4", *([jwt_flag(tmp_path)] if request.param == "jwt" else [])]
    with (
        start_server(extra_flags=flags) as server,
        start_proxy("grpc-proxy", f"--endpoints={server.target}") as proxy,
    ):
        with Connection(server) as member:
            member.enable_auth({"app": {b"a": "READWRITE"}})
        yield server, proxy


@pytest.mark.parametrize("site", ["jwt"], indirect=True)
async def test_slow_watcher_with_a_stale_token_is_told_to_reconnect(site: Site) -> None:
    server, proxy = site
    async with asyncio.timeout(DEADLINE_S), grpc.aio.insecure_channel(proxy.target) as channel:
        with Connection(server) as member:
            metadata = (("token", member.login("app")),)
            call = channel.stream_stream(
                WATCH.path, WATCH.request.SerializeToString, WATCH.response.FromString
            )(metadata=metadata)
            request = WatchCreateRequest(key=b"a/slow", fragment=True)
            await call.write(WatchRequest(create_request=request))
            assert (await call.read()).created
            member.call("RoleAdd", member.login("root"), name="unrelated")
            root = member.login("root")
            for _ in range(SLOW_EVENTS):
                member.call("Put", root, key=b"a/slow", value=bytes(SLOW_BYTES))
        await async_wait_until(lambda: watchers_of(server) == 0, "the proxy pauses the watch")

        async def read_all() -> None:
            while True:
                assert not (await call.read()).canceled

        with pytest.raises(grpc.aio.AioRpcError) as ended:
            await read_all()
        assert ended.value.code() == grpc.StatusCode.UNAVAILABLE


@pytest.mark.parametrize("site", ["jwt"], indirect=True)
def test_request_with_a_stale_token_is_not_repeated(site: Site) -> None:
    server, proxy = site
    with Connection(server) as member, grpc.insecure_channel(proxy.target) as channel:
        metadata = (("token", member.login("app")),)
        member.call("RoleAdd", member.login("root"), name="unrelated")
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        with pytest.raises(grpc.RpcError, match="revision of auth store is old"):
            put(PutRequest(key=b"a/1").SerializeToString(), metadata=metadata, timeout=DEADLINE_S)
    assert server.metric('grpc_server_started_total{grpc_method="Put".*}') == 1


@pytest.mark.parametrize("site", ["simple"], indirect=True)
async def test_watch_survives_the_restart_that_ends_its_token(site: Site) -> None:
    server, proxy = site
    async with (
        asyncio.timeout(DEADLINE_S),
        Client([proxy.target], user="app", password=PASSWORD) as client,
    ):
        watcher = client.watch(b"a/1")
        await watcher.wait_created()
        server.kill9()
        await asyncio.to_thread(server.restart)
        with Connection(server) as member:
            member.call("Put", member.login("root"), key=b"a/1", value=b"after")
        assert (await anext(watcher)).events[0].kv.value == b"after"
