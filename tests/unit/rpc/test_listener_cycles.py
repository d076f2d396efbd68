"""No call or connection leaves a reference cycle, however it ends.

The members and the proxy run in this process, on uvloop in another thread, without the collector.
"""

import asyncio
import threading
from collections.abc import Coroutine, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import uvloop

from kvorum.client import Client, TlsOptions
from kvorum.embed import Config, Member
from kvorum.embed.tuning import TUNING
from kvorum.logs.logger import Logger
from kvorum.proxy import connections
from kvorum.proxy.proxy import Proxy, ProxyOptions
from kvorum.rpc.grpc.frames import frame
from kvorum.rpc.listener import bind
from kvorum.tls.contexts import TlsServer
from kvorum.tls.handshakes import Secured
from kvorum.tls.info import TlsInfo
from tests.support.bare_clients import (
    GATEWAY_PATHS,
    METHODS,
    Connection,
    Http1,
    Http2,
    WebSocket,
    json_of,
    request_of,
    tls_context,
)
from tests.support.certificates import Certificates
from tests.support.cycles import collect_cycles, collector_off
from tests.support.rounds import extended
from tests.support.servers import free_port
from tests.support.waiting import TIMEOUT_S, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_workers")]

LOG = Logger(lambda _: None)  # pytest's log capture would keep the errors alive
LEASE, HOLDER = 1, 2
LARGE = {"key": b"large/", "range_end": b"large0"}
ENDLESS = {"Watch.Watch", "Health.Watch", "Lease.LeaseKeepAlive", "Election.Observe"}
SWITCHES = {"Auth.AuthEnable", "Auth.AuthDisable"}
WORKERS = {"Maintenance.Snapshot", "Maintenance.Defragment"}
FILLED: list[tuple[str, dict[str, Any]]] = [
    ("KV.Put", {"key": b"k", "lease": LEASE}),
    ("KV.Put", {"key": b"k", "lease": 404}),
    ("KV.Range", {"key": b"k"}),
    ("KV.Range", {"key": b"k", "revision": 1 << 40}),
    ("KV.Range", LARGE),
    ("KV.RangeStream", LARGE),
    ("KV.Txn", {"success": [{"request_range": LARGE}]}),
    ("KV.Txn", {"success": [{"request_put": {"key": b"k"}}, {"request_range": LARGE}]}),
    ("KV.DeleteRange", {"key": b"k"}),
    ("Watch.Watch", {"create_request": {"key": b"k"}}),
    ("Watch.Watch", {"create_request": {**LARGE, "start_revision": 1}}),
    ("Lease.LeaseKeepAlive", {"ID": LEASE}),
    ("Lease.LeaseTimeToLive", {"ID": LEASE, "keys": True}),
    ("Lock.Lock", {"name": b"free", "lease": LEASE}),
    ("Lock.Lock", {"name": b"free", "lease": 404}),
    ("Election.Campaign", {"name": b"free", "lease": LEASE}),
    ("Election.Leader", {"name": b"held"}),
    ("Election.Observe", {"name": b"held"}),
    ("Auth.Authenticate", {"name": "root", "password": "secret"}),
    ("Auth.Authenticate", {"name": "root", "password": "wrong"}),
    ("Auth.UserAdd", {"name": "guest", "password": "secret"}),
    ("Auth.UserGet", {"name": "root"}),
]
BLOCKING = {"Lock.Lock", "Election.Campaign", "Election.Observe", "Watch.Watch", "Insight.Busiest"}
"""Their empty requests get no prompt response."""
ANSWERED = [(name, request_of(name, **fields)) for name, fields in FILLED] + [
    (name, request_of(name)) for name in sorted(METHODS.keys() - SWITCHES - WORKERS - BLOCKING)
]
UNANSWERED = [(name, request_of(name)) for name in sorted(BLOCKING)] + [
    (name, request_of(name, name=b"held", lease=LEASE))
    for name in ("Lock.Lock", "Election.Campaign")
]
ENDPOINTS = ("/health", "/livez", "/readyz", "/metrics", "/version", "/debug/vars", "/v3/x", "/x")
Calls = list[tuple[str, Any]]


class Servers:
    """Two members with mTLS and an audit log, and a proxy. Clients use the follower."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.certificates = certificates = Certificates(folder)
        self.pair = certificates.pair("any", common_name="")
        self.tls = tls_context(certificates.ca, self.pair)
        self.token = ""
        runner = stack.enter_context(asyncio.Runner(loop_factory=uvloop.new_event_loop))
        self._loop = runner.get_loop()
        thread = threading.Thread(target=self._loop.run_forever)
        thread.start()
        stack.callback(thread.join)
        stack.callback(self._loop.call_soon_threadsafe, self._loop.stop)
        self.run(self._start_members(folder))
        stack.callback(lambda: self.run(self.leader.stop()))
        stack.callback(lambda: self.run(self.follower.stop()))
        self.run(self._start_proxy())
        stack.callback(lambda: self.run(self.proxy.stop()))
        with Http2(self.port, self.tls) as client:
            for lease in (LEASE, HOLDER):
                client.call("Lease.LeaseGrant", ID=lease, TTL=3600)
            client.call("Election.Campaign", name=b"held", lease=HOLDER)
            for batch in range(12):
                keys = (b"large/%d/%d" % (batch, number) for number in range(100))
                puts = [{"request_put": {"key": key, "value": bytes(1000)}} for key in keys]
                client.call("KV.Txn", success=puts)
            client.call("Auth.UserAdd", name="root", password="secret")
            client.call("Auth.UserAdd", name="guest", password="secret")
            client.call("Auth.UserGrantRole", user="root", role="root")

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(TIMEOUT_S)

    async def _start_members(self, folder: Path) -> None:
        ca, (cert, key) = str(self.certificates.ca), map(str, self.pair)
        self._files = files = {"cert_file": cert, "key_file": key, "trusted_ca_file": ca}
        urls = {name: f"https://127.0.0.1:{free_port()}" for name in "ab"}
        configs = [
            Config(
                name=name,
                data_dir=folder / name,
                listen_client_urls=("https://127.0.0.1:0",),
                listen_peer_urls=(url,),
                initial_advertise_peer_urls=(url,),
                initial_cluster=",".join(map("=".join, urls.items())),
                emulated_version="3.7",
                unsafe_no_fsync=True,
                bcrypt_cost=4,
                audit_log=str(folder / f"{name}.audit"),
                **files,
                **{f"peer_{option}": path for option, path in files.items()},
            )
            for name, url in urls.items()
        ]
        members = [Member(config, LOG) for config in configs]
        await asyncio.gather(*(member.start() for member in members))
        members.sort(key=lambda member: member.server.node.is_leader())
        self.follower, self.leader = members
        self.port = int(self.follower.client_urls[0].rpartition(":")[2])
        self.peer_port = int(urls[self.follower.config.name].rpartition(":")[2])

    async def _start_proxy(self) -> None:
        cert, key = self.pair
        tls = TlsOptions(ca_file=self.certificates.ca, cert_file=cert, key_file=key)
        listener = bind("127.0.0.1", 0)
        secured = {listener: Secured(TlsServer(TlsInfo(**self._files), LOG))}
        options = ProxyOptions(connections_max=1000, metrics_connections_max=1, rpc=Config())
        client = Client(self.follower.client_urls, tls=tls)
        self.proxy = Proxy(options, client, tls, listener, None, secured, LOG)
        self.proxy_port = listener.getsockname()[1]
        await self.proxy.start()

    def settle(self) -> None:
        """Let the servers take up what has been sent."""

        async def iterate() -> None:
            for _ in range(200):
                await asyncio.sleep(0)

        self.run(iterate())

    @contextmanager
    def logged_in(self, user: str) -> Iterator[None]:
        """Enable authentication, and set `token`. The user "unknown" has an invalid one."""
        with Http2(self.port, self.tls) as client:
            client.call("Auth.AuthEnable")
            root, guest = (
                client.call("Auth.Authenticate", name=name, password="secret").token
                for name in ("root", "guest")
            )
            self.token = {"root": root, "guest": guest, "unknown": "invalid.1"}[user]
            try:
                yield
            finally:
                self.token = ""
                client.call("Auth.AuthDisable", root)

    def check(self) -> None:
        self.settle()
        if cycles := collect_cycles():
            pytest.fail(f"reference cycles:\n{cycles}")


@pytest.fixture(scope="module")
def shared_servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    with ExitStack() as stack:
        yield Servers(tmp_path_factory.mktemp("cycles"), stack)


@pytest.fixture
def servers(shared_servers: Servers, monkeypatch: pytest.MonkeyPatch) -> Servers:
    monkeypatch.setattr(connections, "CALLERS_MAX", 1)  # the proxy forgets each former token
    return shared_servers


@contextmanager
def no_cycles(servers: Servers, user: str = "") -> Iterator[None]:
    with collector_off():
        with servers.logged_in(user) if user else ExitStack():
            yield
        with Http2(servers.proxy_port, servers.tls) as client:
            client.wait(client.start("KV.Put", request_of("KV.Put"), "another", "1m"))
        servers.check()


def start_call(client: Http2, route: str, call: tuple[str, Any], token: str, timeout: str) -> int:
    name, request = call
    if route != "gateway":
        return client.start(name, request, token, timeout)
    body = request if isinstance(request, bytes) else json_of(request)
    headers = {"authorization": token, "grpc-timeout": timeout}
    return client.request(f"POST {GATEWAY_PATHS.get(name, '/v3/none')}", body, headers)


def complete_calls(servers: Servers, route: str, calls: Calls) -> None:
    with Http2(servers.proxy_port if route == "proxy" else servers.port, servers.tls) as client:
        for call in calls:
            stream = start_call(client, route, call, servers.token, "")
            client.wait(stream, for_end=call[0] not in ENDLESS)


def interrupt_calls(servers: Servers, route: str, calls: Calls) -> None:
    port = servers.proxy_port if route == "proxy" else servers.port
    for ending in ("early cancel", "cancel", "deadline", "reset"):
        is_deadline = ending == "deadline"
        with Http2(port, servers.tls, window=1 << 30 if is_deadline else 1000) as client:
            timeout = "20m" if is_deadline else ""
            streams = [start_call(client, route, call, servers.token, timeout) for call in calls]
            if ending != "early cancel":
                client.flush()
                servers.settle()
            for stream in streams:
                if is_deadline:
                    client.wait(stream)
                elif ending != "reset":
                    client.cancel(stream)
            client.flush()
            servers.settle()


each_route = pytest.mark.parametrize("route", ["grpc", "gateway", "proxy"])
each_user = pytest.mark.parametrize("user", ["root", "guest", *extended("", "unknown")])


@each_route
@each_user
def test_calls_over_http2_leave_no_cycle(servers: Servers, route: str, user: str) -> None:
    with no_cycles(servers, user):
        complete_calls(servers, route, ANSWERED)
        complete_calls(servers, route, [(name, frame(b"\xff")) for name in METHODS])
        interrupt_calls(servers, route, ANSWERED + UNANSWERED)


@pytest.mark.extended
@each_route
def test_calls_with_workers_leave_no_cycle(servers: Servers, route: str) -> None:
    calls = [(name, request_of(name)) for name in sorted(WORKERS)]
    puts = [{"request_put": {"key": b"%d" % key, "value": bytes(5000)}} for key in range(200)]
    calls += [("KV.Txn", request_of("KV.Txn", success=puts[:count])) for count in (100, 200)]
    calls += [(name, frame(b"\xff" * 500_000)) for name in ("KV.Txn", "Watch.Watch")]
    with no_cycles(servers):
        interrupt_calls(servers, route, calls)
        complete_calls(servers, route, calls)


@pytest.mark.extended
@each_user
def test_calls_over_http1_and_websocket_leave_no_cycle(servers: Servers, user: str) -> None:
    with no_cycles(servers, user):
        for number, (name, request) in enumerate(ANSWERED + UNANSWERED):
            if name not in GATEWAY_PATHS:
                continue
            path, body, is_answered = GATEWAY_PATHS[name], json_of(request), number < len(ANSWERED)
            with Http1(servers.port, servers.tls) as client:
                client.request(f"POST {path}", body, {"authorization": servers.token})
                client.response() if is_answered else servers.settle()
            with WebSocket(servers.port, servers.tls) as websocket:
                websocket.open(path, servers.token)
                websocket.send(body)
                if is_answered and METHODS[name].client_streaming:
                    websocket.read(1)
                if number % 2:
                    websocket.send(b"", WebSocket.CLOSE)
                    websocket.read(1)


def visit_endpoints(servers: Servers, port: int, *, waits: bool) -> None:
    for path in (*ENDPOINTS, "/members", "/raft/probing", "/raft/stream/message/1"):
        with Http1(port, servers.tls) as old, Http2(port, servers.tls) as new:
            old.request(f"GET {path}")
            stream = new.request(f"GET {path}", b"", {})
            new.flush()
            if waits:
                old.response()
                new.wait(stream)
            servers.settle()


@pytest.mark.parametrize("listener", ["port", "peer_port", "proxy_port"])
def test_endpoints_and_broken_connections_leave_no_cycle(servers: Servers, listener: str) -> None:
    port, certificates = getattr(servers, listener), servers.certificates
    pairs = None, certificates.expired, certificates.other.client
    rejected = [tls_context(certificates.ca, pair) for pair in pairs]
    rejected += [None, tls_context(certificates.other.ca, servers.pair)]
    with no_cycles(servers):
        visit_endpoints(servers, port, waits=True)
        for tls in rejected:
            with suppress(OSError), Http1(port, tls) as client:
                client.request("GET /version")
                client.response()
        for tls, data in ((None, b""), (None, b"\x16\3"), (servers.tls, b"no HTTP\r\n\r\n")):
            with Connection(port, tls) as connection:
                connection.socket.sendall(data)
                servers.settle()
        for path in ("/v3/kv/put", "/v3/watch", "/health", "/raft", "/raft/snapshot", "/leases"):
            for size in ("1", "100"):
                with Http1(port, servers.tls) as client:
                    client.request(f"POST {path}", b"{", {"content-length": size})
                    servers.settle()
        with suppress(OSError), Http2(port, servers.tls) as broken:
            stream = broken.start("Watch.Watch", request_of("Watch.Watch"))
            broken.send(0, b"DATA needs a stream")
            broken.wait(stream)


def test_broken_peer_connections_leave_no_cycle(servers: Servers) -> None:
    async def disconnect() -> None:
        for member in (servers.leader, servers.follower):
            for connection in tuple(member._peer.connections):
                connection.abort()

    def can_write() -> bool:
        with Http2(servers.port, servers.tls) as client:
            stream = client.start("KV.Put", request_of("KV.Put", key=b"k"), timeout="500m")
            return bool(client.wait(stream).body)

    with no_cycles(servers):
        for _ in range(2):  # the first connections are older than the test
            servers.run(disconnect())
            wait_until(lambda: len(servers.leader._peer.connections) >= 2 and can_write())


@pytest.mark.extended
def test_calls_without_quorum_leave_no_cycle(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    calls = ANSWERED + UNANSWERED + [(name, request_of(name)) for name in sorted(SWITCHES)]
    with ExitStack() as stack:
        # Else the stop of the process's last member would unfreeze the members themselves.
        stack.enter_context(TUNING.applied(mlock=False))
        servers = Servers(tmp_path, stack)
        servers.run(servers.leader.stop())
        with no_cycles(servers), Http2(servers.port, servers.tls) as patient:
            streams = [patient.start(*call) for call in ANSWERED]
            patient.flush()
            for route in ("grpc", "gateway", "proxy"):
                interrupt_calls(servers, route, calls)
            visit_endpoints(servers, servers.port, waits=False)
            for stream in streams:  # until the member's own timeout
                patient.wait(stream, for_end=False)
            servers.run(servers.follower.stop())
            interrupt_calls(servers, "proxy", calls)
        assert "never retrieved" not in caplog.text
