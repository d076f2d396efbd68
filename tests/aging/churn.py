"""The load of the aging soak. Each round ends with as much live state as it began with."""

import itertools
import ssl
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from time import monotonic
from typing import Any

import pytest

from kvorum.rpc.grpc.frames import frame
from kvorum.server.maintenance.index_saver import ROWS_MIN
from kvorum.tls.issuer import CLOCK_SKEW
from tests.aging.members import RAFT_LOG_ENTRIES, TOKEN_TTL_S, count_wal_segments
from tests.support.bare_clients import (
    CallError,
    Http1,
    Http2,
    WebSocket,
    json_of,
    request_of,
    tls_context,
)
from tests.support.certificates import Certificates
from tests.support.servers import Server, free_port

CERTIFICATE_TTL_S = 30
PASSWORD = "secret"
ENTRY_BYTES = 1_000_000
LASTING = {"key": b"/app/lasting/", "range_end": b"/app/lasting0"}
PASSING = {"key": b"/app/passing/", "range_end": b"/app/passing0"}


class Churn:
    """Makes the events, and counts them in `counts`."""

    def __init__(self, members: list[Server], certificates: Certificates) -> None:
        self.counts: Counter[str] = Counter()
        self._members = members
        self._certificates = certificates
        self._ports = itertools.cycle(member.client_port for member in members)
        self._numbers = itertools.count(1)
        self._root_tls = tls_context(certificates.ca, certificates.pair("root"))
        self._lasting_tls = tls_context(certificates.ca, certificates.pair("web", common_name=""))
        self._credentials: deque[tuple[float, ssl.SSLContext, str]] = deque()
        """Certificates and tokens, each with a time at which both have expired."""

    def prepare(self) -> None:
        """Enable RBAC, and store enough keys that the members save their index."""
        with self._roots() as (root, *_):
            for _ in range(ROWS_MIN // 100):
                root.call("KV.Txn", success=self._puts(LASTING["key"], 100))
            root.call("Auth.UserAdd", name="root", password=PASSWORD)
            root.call("Auth.UserGrantRole", user="root", role="root")
            _add_user(root, "app")
            root.call("Auth.AuthEnable")

    def operate(self) -> None:
        """Do once what an operator does."""
        for member in self._members:
            self._certificates.pair(member.name)
        with self._roots() as (leader, *followers):
            user = f"user{next(self._numbers)}"
            _add_user(leader, user)
            leader.call("Auth.UserDelete", name=user)
            leader.call("Auth.RoleDelete", role=user)
            urls = [f"https://127.0.0.1:{free_port()}"]
            learner = leader.call("Cluster.MemberAdd", peerURLs=urls, isLearner=True).member
            followers[0].call("Maintenance.Defragment")
            snapshot = followers[1].start("Maintenance.Snapshot", frame(b""))
            assert followers[1].wait(snapshot, for_end=False).body
            leader.call("Cluster.MemberRemove", ID=learner.ID)
            revision = leader.call("KV.Range", key=b"k").header.revision
            leader.call("KV.Compact", revision=revision, physical=True)
            successor = followers[0].call("Maintenance.Status").header.member_id
            leader.call("Maintenance.MoveLeader", targetID=successor)
        self.counts["rounds of operations"] += 1

    def fill_wal(self, segments: int) -> None:
        """Fill each WAL up to `segments`, with transactions whose large branch is not taken."""
        put = {"request_put": {"key": b"k", "value": bytes(ENTRY_BYTES)}}
        with self._roots() as (leader, *_):
            while min(map(count_wal_segments, self._members)) < segments:
                leader.call("KV.Txn", failure=[put])

    def flush_raft_log(self) -> None:
        """Replace the large entries that the members keep in memory by small ones."""
        with self._roots() as (leader, *_):
            for _ in range(3 * RAFT_LOG_ENTRIES):
                leader.call("KV.Put", key=b"k")

    def run_client(self) -> None:
        """Act out the life of an application with its own certificate and token."""
        valid_from = datetime.now(UTC) - timedelta(days=1, seconds=-CERTIFICATE_TTL_S) - CLOCK_SKEW
        pair = self._certificates.pair("app", common_name="", days=1, valid_from=valid_from)
        port, tls = next(self._ports), tls_context(self._certificates.ca, pair)
        with self._connect(Http2, port, tls) as client:
            token = client.call("Auth.Authenticate", name="app", password=PASSWORD).token
            self._write(client, token)
        with self._connect(Http2, port, tls, window=1000) as client:
            request = request_of("KV.Range", limit=1500, **LASTING)
            assert client.wait(client.start("KV.Range", request, token), for_end=False).body
            self.counts["abandoned lists"] += 1
        # A handshake costs more than all else, so only one connection in five has one.
        for context in (self._lasting_tls, None, None, None, None) * 4:
            self._abandon_grpc_calls(port, context, token)
            self._abandon_http_requests(port, context, token)
        expired_s = monotonic() + max(CERTIFICATE_TTL_S, TOKEN_TTL_S) + 1
        self._credentials.append((expired_s, tls, token))
        while self._credentials[0][0] < monotonic():
            self._try_expired(port, *self._credentials.popleft()[1:])

    def _write(self, client: Http2, token: str) -> None:
        client.call("KV.DeleteRange", token, **PASSING)
        client.call("KV.Txn", token, success=self._puts(PASSING["key"], 50))
        holder, waiter = (client.call("Lease.LeaseGrant", token, TTL=20).ID for _ in range(2))
        name = self._key(b"/app/locks/")
        client.call("Election.Campaign", token, name=name, lease=holder)
        client.start("Election.Observe", request_of("Election.Observe", name=name), token)
        client.start("Lock.Lock", request_of("Lock.Lock", name=name, lease=waiter), token)
        client.start("Lease.LeaseKeepAlive", request_of("Lease.LeaseKeepAlive", ID=holder), token)
        client.start("Watch.Watch", frame(bytes(9000))[:8000], token)
        client.cancel(client.start("Watch.Watch", self._watch(), token, "1H"))
        for fields in ({"key": self._key(b"/denied/")}, {"key": name, "lease": 404}):
            with pytest.raises(CallError):
                client.call("KV.Put", token, **fields)
        self.counts.update({"key names": 50, "leases": 2, "abandoned locks": 1})

    def _abandon_grpc_calls(self, port: int, tls: ssl.SSLContext | None, token: str) -> None:
        with self._connect(Http2, port, tls) as client:
            assert client.wait(
                client.start("Watch.Watch", self._watch(), token), for_end=False
            ).body

    def _abandon_http_requests(self, port: int, tls: ssl.SSLContext | None, token: str) -> None:
        with self._connect(Http1, port, tls) as client:
            client.request("POST /v3/watch", json_of(self._watch()), {"authorization": token})
            assert client.response()[0] == 200
        with self._connect(WebSocket, port, tls) as websocket:
            websocket.open("/v3/watch", token)
            websocket.send(json_of(self._watch()))
            websocket.read(1)
        with self._connect(Http1, port, tls) as client:
            client.request(f"GET /{next(self._numbers)}")
            assert client.response()[0] == 404

    def _try_expired(self, port: int, tls: ssl.SSLContext, token: str) -> None:
        with suppress(ssl.SSLError, ConnectionError), self._connect(Http1, port, tls) as client:
            client.request("GET /version")
            raise AssertionError(f"an expired certificate got {client.response()}")
        with self._connect(Http2, port, None) as client, pytest.raises(CallError, match="token"):
            client.call("KV.Range", token, **PASSING)
        self.counts.update(["expired certificates", "expired tokens"])

    @contextmanager
    def _roots(self) -> Iterator[deque[Http2]]:
        """Connect to each member as root. The leader comes first."""
        with ExitStack() as stack:
            clients = deque(
                stack.enter_context(self._connect(Http2, member.client_port, self._root_tls))
                for member in self._members
            )
            while (
                status := clients[0].call("Maintenance.Status")
            ).leader != status.header.member_id:
                clients.rotate()
            yield clients

    def _connect(self, kind: Any, port: int, tls: ssl.SSLContext | None, **options: int) -> Any:
        self.counts.update({"connections": 1, "connections with TLS": int(tls is not None)})
        return kind(port, tls, **options)

    def _watch(self) -> Any:
        self.counts["watches"] += 1
        key = self._key(b"/app/watched/")
        return request_of("Watch.Watch", create_request={"key": key, "range_end": key + b"0"})

    def _puts(self, prefix: bytes, count: int) -> list[dict[str, Any]]:
        return [
            {"request_put": {"key": self._key(prefix), "value": bytes(100)}} for _ in range(count)
        ]

    def _key(self, prefix: bytes) -> bytes:
        return b"%b%09d" % (prefix, next(self._numbers))


def _add_user(root: Http2, name: str) -> None:
    permission = {"permType": "READWRITE", "key": b"/app/", "range_end": b"/app0"}
    root.call("Auth.RoleAdd", name=name)
    root.call("Auth.RoleGrantPermission", name=name, perm=permission)
    root.call("Auth.UserAdd", name=name, password=PASSWORD)
    root.call("Auth.UserGrantRole", user=name, role=name)
