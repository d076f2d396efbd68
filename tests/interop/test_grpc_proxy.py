"""`etcd grpc-proxy` beside stock's: flags, errors, and clients that go through it."""

import asyncio
import os
import re
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import grpc.aio
import pytest

from kvorum.cli.etcd.proxy_flags import FLAGS
from kvorum.client import Client, TlsOptions, compare_value, op_delete, op_get, op_put, prefix_range
from kvorum.client.calls.methods import WATCH, Method
from kvorum.errors import CompactedError, LeaseNotFoundError, PermissionDeniedError
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.lock_pb2 import LockRequest, LockResponse
from kvorum.proto.rpc_pb2 import WatchCreateRequest, WatchRequest
from kvorum.proxy.cache import AGE_S_MAX
from kvorum.tls.authority import Usage
from tests.interop.etcdctl_runner import SAME_IDENTITY, Outcome, assert_same, run_script
from tests.interop.etcdctl_table import SCRIPTS, Script
from tests.support.certificates import Certificates
from tests.support.client.fakes import Proxy
from tests.support.cluster import start_cluster
from tests.support.commands import get
from tests.support.params import extended
from tests.support.proxy_processes import (
    ProxyProcess,
    flag_defaults,
    kvorum_startup_error,
    start_proxy,
    stock_startup_error,
)
from tests.support.servers import Server, free_port, start_server
from tests.support.stock import require_stock_35, require_stock_36
from tests.support.waiting import async_wait_until

DEADLINE_S = 60.0
LIKE_A_MEMBER = ("--advertise-client-url=", "--max-send-bytes=2097152")
"""Else the proxy says that it is the only member, and refuses long requests itself."""
QUICK_SCRIPTS = {"binary"}
SLOW_EVENTS, SLOW_BYTES = 40, 400_000
"""More than the buffers on the way take."""
THROUGH = [one for one in SCRIPTS if one.name != "endpoint"]
"""That one prints addresses: with a proxy there are two."""


def test_proxy_flags_and_defaults_match_stock() -> None:
    own = {
        name: "" if default in ("", 0, [], False) else kind.show(default)
        for name, kind, default, _ in FLAGS
    }
    known = flag_defaults(os.fspath(require_stock_36().etcd), "grpc-proxy")
    del known["help"]
    assert own.keys() == known.keys()
    told = {name: default for name, default in known.items() if default}
    assert {name: own[name] for name in told} == told
    older = flag_defaults(os.fspath(require_stock_35().etcd), "grpc-proxy")
    assert older.keys() - {"help"} <= own.keys()


@pytest.mark.parametrize(
    "flags",
    [
        ["--resolver-prefix=x"],
        ["--resolver-ttl=5"],
        ["--discovery-srv=nowhere.invalid"],
        ["--cacert=/nowhere"],
        ["--cert=/nowhere"],
        ["--grpc-keepalive-interval=5"],
    ],
)
def test_proxy_startup_errors_match_stock(
    flags: list[str], capfd: pytest.CaptureFixture[str]
) -> None:
    flags = [f"--listen-addr=127.0.0.1:{free_port()}", *flags]
    assert kvorum_startup_error(capfd, "grpc-proxy", *flags) == stock_startup_error(
        "grpc-proxy", *flags
    )


def test_proxy_rejects_client_cert_with_common_name(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    certificates = Certificates(tmp_path)
    cert, key = certificates.client
    flags = [f"--cacert={certificates.ca}", f"--cert={cert}", f"--key={key}"]
    flags += [f"--listen-addr=127.0.0.1:{free_port()}", "--endpoints=https://127.0.0.1:1"]
    told = kvorum_startup_error(capfd, "grpc-proxy", *flags)
    assert told == stock_startup_error("grpc-proxy", *flags)
    assert told == (1, f"cert has non empty Common Name (client): {cert}")


def run_through(flags: Sequence[str] | None, script: Script, kind: str = "stock") -> list[Outcome]:
    """Run a script with stock's etcdctl: through a proxy with these flags, or directly."""
    client = [os.fspath(require_stock_35().etcdctl)]
    with start_server(kind, extra_flags=(*SAME_IDENTITY, *script.server_flags)) as server:
        if flags is None:
            return run_script(client, server.target, script)
        with start_proxy("grpc-proxy", f"--endpoints={server.target}", *flags) as proxy:
            outcomes = run_script(client, proxy.target, script)
    # `member list` shows the member's own address, which is the endpoint only without a proxy.
    address = server.target.encode()
    return [replace(one, stdout=one.stdout.replace(address, b"<endpoint>")) for one in outcomes]


@pytest.mark.parametrize(
    "script",
    [
        pytest.param(one, marks=() if one.name in QUICK_SCRIPTS else pytest.mark.soak)
        for one in THROUGH
    ],
    ids=lambda script: script.name,
)
def test_proxy_does_not_change_etcdctl_output(script: Script) -> None:
    direct, through = (run_through(flags, script) for flags in (None, LIKE_A_MEMBER))
    assert_same(direct, through)


@pytest.fixture(scope="module", params=["kvorum", extended("stock")])
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    with start_server(request.param) as server:
        yield server


@pytest.fixture(scope="module")
def proxy(server: Server) -> Iterator[ProxyProcess]:
    """It shows the keys below /inside/."""
    with start_proxy("grpc-proxy", f"--endpoints={server.target}", "--namespace=/inside/") as proxy:
        yield proxy


@asynccontextmanager
async def clients(server: Server, proxy: ProxyProcess) -> AsyncIterator[tuple[Client, Client]]:
    """One that goes directly, and one that goes through the proxy."""
    async with (
        asyncio.timeout(DEADLINE_S),
        Client([server.target]) as direct,
        Client([proxy.target]) as through,
    ):
        yield direct, through


async def test_proxy_namespace_prefixes_keys(server: Server, proxy: ProxyProcess) -> None:
    async with clients(server, proxy) as (direct, through):
        await through.kv.delete(b"\0", b"\0")
        await direct.kv.put(b"outside", b"hidden")
        for name in (b"a", b"b", b"c"):
            await through.kv.put(name, b"1")
        everything = await through.kv.get(b"\0", b"\0")
        assert [kv.key for kv in everything.kvs] == [b"a", b"b", b"c"]
        below = await direct.kv.get(*prefix_range(b"/inside/"))
        assert [kv.key for kv in below.kvs] == [b"/inside/a", b"/inside/b", b"/inside/c"]
        answer = await (
            through.kv.txn()
            .when(compare_value(b"a", "=", b"1"))
            .then(op_put(b"a", b"2", prev_kv=True), op_get(b"b"), op_delete(b"c", prev_kv=True))
            .commit()
        )
        put, got, deleted = answer.responses
        assert answer.succeeded
        assert put.response_put.prev_kv.key == b"a"
        assert [kv.key for kv in got.response_range.kvs] == [b"b"]
        assert [kv.key for kv in deleted.response_delete_range.prev_kvs] == [b"c"]
        async with through.session(ttl_s=30) as session, session.lock(b"lock") as held:
            left = await through.leases.time_to_live(session.lease_id, keys=True)
            assert list(left.keys) == [held.key]
        await through.kv.delete(b"\0", b"\0")
        assert (await direct.kv.get(b"outside")).count == 1


async def test_proxy_cache_is_invalidated_by_own_write_and_age(
    server: Server, proxy: ProxyProcess
) -> None:
    async with clients(server, proxy) as (direct, through):
        await through.kv.put(b"cached", b"1")
        for _ in range(2):
            assert (await through.kv.get(b"cached", serializable=True)).kvs[0].value == b"1"
        _, told = get("127.0.0.1", "/proxy/metrics", proxy.port)
        assert re.search(r"^etcd_grpc_proxy_cache_hits_total [1-9]", told, re.MULTILINE)
        await through.kv.put(b"cached", b"2")
        assert (await through.kv.get(b"cached", serializable=True)).kvs[0].value == b"2"
        await direct.kv.put(b"/inside/cached", b"3")
        assert (await through.kv.get(b"cached")).kvs[0].value == b"3"
        await asyncio.sleep(AGE_S_MAX)
        assert (await through.kv.get(b"cached", serializable=True)).kvs[0].value == b"3"


def watchers_of(server: Server) -> int:
    """How many watches the member has."""
    return int(server.metric("etcd_debugging_mvcc_watcher_total"))


async def test_proxy_coalesces_watches_without_losing_events(
    server: Server, proxy: ProxyProcess
) -> None:
    async with clients(server, proxy) as (direct, through):
        first = (await through.kv.put(b"w/0", b"0")).header.revision
        before = await asyncio.to_thread(watchers_of, server)
        others = [Client([proxy.target]) for _ in range(10)]
        keys = prefix_range(b"w/")
        # From now on, and from the past.
        starts = [0, first] * 5
        watchers = [
            one.watch(*keys, start_revision=start)
            for one, start in zip(others, starts, strict=True)
        ]
        for watcher in watchers:
            await watcher.wait_created()
        for i in range(1, 20):
            await direct.kv.put(b"/inside/w/%d" % i, b"v")
        await async_wait_until(lambda: watchers_of(server) == before + 1)
        last = (await through.kv.put(b"w/last", b"v")).header.revision
        expected = [b"w/%d" % i for i in range(20)] + [b"w/last"]
        for watcher, start in zip(watchers, starts, strict=True):
            seen: list[bytes] = []
            async for response in watcher:
                seen += [event.kv.key for event in response.events]
                if response.events and response.events[-1].kv.mod_revision == last:
                    break
            assert seen == expected[0 if start else 1 :]
        for one in others:
            await one.close()
        await async_wait_until(lambda: watchers_of(server) == before)
        await through.kv.compact(last)
        with pytest.raises(CompactedError):
            await anext(through.watch(b"w/0", start_revision=first))


async def test_proxy_slow_watcher_blocks_nobody_and_misses_nothing(
    server: Server, proxy: ProxyProcess
) -> None:
    async with clients(server, proxy) as (direct, through):
        before = await asyncio.to_thread(watchers_of, server)
        async with grpc.aio.insecure_channel(proxy.target) as channel:
            call = channel.stream_stream(
                WATCH.path,
                request_serializer=WATCH.request.SerializeToString,
                response_deserializer=WATCH.response.FromString,
            )()
            request = WatchCreateRequest(key=b"slow", fragment=True)  # gRPC takes 4 MB at once
            await call.write(WatchRequest(create_request=request))
            assert (await call.read()).created
            quick = through.watch(b"slow")
            await quick.wait_created()
            for i in range(SLOW_EVENTS):
                await direct.kv.put(b"/inside/slow", b"%d " % i + bytes(SLOW_BYTES))
                assert (await anext(quick)).events[0].kv.value.startswith(b"%d " % i)
            quick.cancel()
            # Nothing is kept for the other one either, but for what is on its way.
            await async_wait_until(lambda: watchers_of(server) == before)
            seen: list[bytes] = []
            while len(seen) < SLOW_EVENTS:
                seen += [event.kv.value.split(b" ")[0] for event in (await call.read()).events]
            assert seen == [b"%d" % i for i in range(SLOW_EVENTS)]
            call.cancel()


async def test_proxy_answers_watch_progress_request(server: Server, proxy: ProxyProcess) -> None:
    async with clients(server, proxy) as (direct, through):
        watchers = [through.watch(key) for key in (b"p/1", b"p/2")]
        for watcher in watchers:
            await watcher.wait_created()
        revision = (await direct.kv.put(b"elsewhere", b"1")).header.revision
        watchers[0].request_progress()
        for watcher in watchers:
            response = await anext(watcher)
            assert (list(response.events), response.header.revision) == ([], revision)


async def test_proxy_renews_and_revokes_leases(server: Server, proxy: ProxyProcess) -> None:
    async with clients(server, proxy) as (_, through):
        lease_id = (await through.leases.grant(60)).ID
        answers = await asyncio.gather(
            *(through.leases.keep_alive_once(lease_id) for _ in range(5))
        )
        assert [answer.TTL for answer in answers] == [60] * 5
        await through.leases.revoke(lease_id)
        with pytest.raises(LeaseNotFoundError):
            await through.leases.keep_alive_once(lease_id)


async def test_proxy_shares_one_keep_alive_stream_and_reconnects() -> None:
    async def renew_some(through: Client) -> None:
        for _ in range(5):
            lease_id = (await through.leases.grant(60)).ID
            assert (await through.leases.keep_alive_once(lease_id)).TTL == 60

    with (
        start_server() as server,
        start_proxy("grpc-proxy", f"--endpoints={server.target}") as proxy,
    ):
        async with asyncio.timeout(DEADLINE_S), Client([proxy.target]) as through:
            await renew_some(through)
            assert server.metric('grpc_server_started_total{grpc_method="LeaseKeepAlive".*}') == 1
            server.kill9()
            server.restart()
            await renew_some(through)


async def test_proxy_member_list_shows_registered_proxies(server: Server) -> None:
    flags = [f"--endpoints={server.target}", "--resolver-prefix=proxies", "--resolver-ttl=5"]
    port = free_port()
    own = f"127.0.0.1:{port}"  # stock's proxy connects to what it advertises
    with (
        start_proxy("grpc-proxy", *flags, "--advertise-client-url=one:1") as proxy,
        start_proxy("grpc-proxy", *flags, f"--advertise-client-url={own}", kind="stock", port=port),
    ):
        async with asyncio.timeout(DEADLINE_S), Client([proxy.target]) as client:

            async def lists_both() -> bool:
                members = (await client.cluster.member_list()).members
                urls = [url for member in members for url in member.clientURLs]
                return sorted(urls) == [own, "one:1"]

            await async_wait_until(lists_both)
        assert get("127.0.0.1", "/health", proxy.port) == (200, '{"health":"true","reason":""}')
        assert "etcd_server_has_leader 1" in get("127.0.0.1", "/metrics", proxy.port)[1]


async def test_proxy_fails_over_when_member_dies() -> None:
    with start_cluster() as cluster, ExitStack() as stack:
        leader = cluster.wait_leader()
        # The proxy's streams begin at the first. Without the leader, a put may fail.
        first, *others = (one for one in range(3) if one != leader)
        targets = ",".join(cluster.targets[one] for one in (first, *others, leader))
        proxy = stack.enter_context(start_proxy("grpc-proxy", f"--endpoints={targets}"))
        async with asyncio.timeout(2 * DEADLINE_S), Client([proxy.target]) as client:
            watcher = client.watch(b"k")
            await watcher.wait_created()
            cluster.kill(first)
            for value in (b"1", b"2", b"3"):
                await client.kv.put(b"k", value, timeout_s=DEADLINE_S)
            seen: list[bytes] = []
            while len(seen) < 3:
                seen += [event.kv.value for event in (await anext(watcher)).events]
            assert seen == [b"1", b"2", b"3"]


async def test_proxy_forwards_auth_over_tls(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    own, ca, port = certificates.server, certificates.ca, free_port()
    url = f"https://127.0.0.1:{port}"
    tls = [f"--cert-file={own.cert}", f"--key-file={own.key}", f"--trusted-ca-file={ca}"]
    urls = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    member = certificates.client
    nobody = certificates.pair("proxy", common_name="", usage=Usage.CLIENT, hosts=())
    to_member = [f"--cacert={ca}", f"--cert={nobody.cert}", f"--key={nobody.key}"]
    options = TlsOptions(ca_file=str(ca), cert_file=str(member.cert), key_file=str(member.key))
    with start_server(client_port=port, extra_flags=[*tls, *urls], wait=False) as server:
        server.wait_log("ready to serve client requests")
        with start_proxy("grpc-proxy", f"--endpoints={url}", *tls, *to_member) as proxy:
            through = [f"https://{proxy.target}"]
            async with asyncio.timeout(DEADLINE_S), Client(through, tls=options) as root:
                await root.auth.user_add("root", "secret")
                await root.auth.user_grant_role("root", "root")
                await root.auth.role_add("reader")
                await root.auth.role_grant_permission("reader", Permission.READ, b"open")
                await root.auth.user_add("alice", "secret")
                await root.auth.user_grant_role("alice", "reader")
                await root.kv.put(b"open", b"1")
                await root.auth.enable()
            async with Client(through, tls=options, user="alice", password="secret") as alice:
                assert (await alice.kv.get(b"open", serializable=True)).kvs[0].value == b"1"
                for _ in range(2):
                    with pytest.raises(PermissionDeniedError):
                        await alice.kv.get(b"closed", serializable=True)
                with pytest.raises(PermissionDeniedError):
                    await alice.kv.put(b"open", b"2")
                watcher = alice.watch(b"open", start_revision=1)
                assert (await anext(watcher)).events[0].kv.value == b"1"
                with pytest.raises(PermissionDeniedError):
                    await anext(alice.watch(b"closed"))


async def test_proxy_namespace_contains_lock_with_empty_name(
    server: Server, proxy: ProxyProcess
) -> None:
    lock = Method("/v3lockpb.Lock/Lock", LockRequest, LockResponse)
    async with clients(server, proxy) as (direct, through), through.session() as session:
        request = LockRequest(lease=session.lease_id)
        key = (await through.transport.unary(lock, request, timeout_s=DEADLINE_S)).key
        lease = await direct.leases.time_to_live(session.lease_id, keys=True)
        assert list(lease.keys) == [b"/inside/" + key]


async def test_proxy_shared_watch_survives_earlier_compaction(server: Server) -> None:
    async with Proxy(server.target) as network:
        with await asyncio.to_thread(
            start_proxy, "grpc-proxy", f"--endpoints={network.endpoint}"
        ) as proxy:
            async with clients(server, proxy) as (direct, through), through.watch(b"quiet") as old:
                for _ in range(3):
                    revision = (await direct.kv.put(b"busy", b"")).header.revision
                await direct.kv.compact(revision)
                async with through.watch(b"quiet") as new:
                    network.cut()
                    with pytest.raises(CompactedError):
                        await anext(old)
                    await direct.kv.put(b"quiet", b"event")
                    assert (await anext(new)).events[0].kv.value == b"event"
