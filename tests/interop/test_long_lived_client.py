"""One Go client lives through what a cluster does in a year, and sees the same as on stock.

The program is `third_party/go_long_lived`. One copy runs on each route to the first member. After
each phase it checks its requests, watches, leases and lock. The expected results are written down
here, and Kvorum and stock must both give them.

The client knows only one member: a stock member may reject a token that another has just issued.
"""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.interop.third_party.go_program import build
from tests.support.cluster import Cluster, is_kvorum, start_cluster
from tests.support.params import extended
from tests.support.proxy_processes import start_proxy
from tests.support.random_requests import PASSWORD, Connection, Refused, jwt_flag
from tests.support.servers import free_port
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

SOURCES = Path(__file__).parent / "third_party" / "go_long_lived"
STOCK_PROXY = "stock grpc-proxy"
ROUTES = ("direct", "kvorum grpc-proxy", "kvorum gateway", "stock gateway", STOCK_PROXY)
CHECKS = ("requests", "busy watch", "idle watch", "keep-alive", "lock")
SHORT_TTL_S = 5
PROBES = 120

OK = "ok"
INVALID = "etcdserver: invalid auth token"
STALE = "etcdserver: revision of auth store is old"


class Applications:
    """The running programs, by route."""

    def __init__(self, processes: dict[str, subprocess.Popen[str]]) -> None:
        self._processes = processes
        self.beyond_stock_proxy = {"keep-alive"}
        """The checks that fail behind stock's gRPC proxy, with stock members too.

        It sends keep-alives without the client's token.
        """

    def expect(self, phase: str, check: str, expected: str = OK) -> None:
        skipped = STOCK_PROXY if check in self.beyond_stock_proxy else None
        routes = [route for route in self._processes if route != skipped]
        for route in routes:
            print(check, file=self._processes[route].stdin, flush=True)
        results = {route: _read_result(self._processes[route]) for route in routes}
        assert results == dict.fromkeys(routes, expected), f"{check}, after: {phase}"

    def expect_working(self, phase: str, *, new_watch: str | None) -> None:
        """`new_watch`: the result of a watch that is added to the old stream; None: any."""
        for check in CHECKS:
            self.expect(phase, check)
        if new_watch is not None:
            self.expect(phase, "new watch", new_watch)


def _read_result(process: subprocess.Popen[str]) -> str:
    """Read a line, without the gRPC code of an error: stock's proxy omits it."""
    assert process.stdout is not None
    return process.stdout.readline().strip().rpartition("desc = ")[2]


@contextmanager
def start_applications(member: str, routes: Sequence[str], version: str) -> Iterator[Applications]:
    program, processes = build(SOURCES), {}
    with ExitStack() as stack:
        for number, route in enumerate(routes):
            target = member
            if route != "direct":
                maker, subcommand = route.split()
                kind = maker if maker == "kvorum" else str(require_stock(version).etcd)
                port = free_port()
                target = f"127.0.0.1:{port}"
                is_gateway = subcommand == "gateway"
                own = "--retry-delay=100ms" if is_gateway else f"--advertise-client-url={target}"
                stack.enter_context(
                    start_proxy(subcommand, f"--endpoints={member}", own, kind=kind, port=port)
                )
            command = [str(program), target, "app", PASSWORD, f"a/{number}/"]
            processes[route] = stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            )
            stack.callback(processes[route].kill)
        yield Applications(processes)


def as_root(cluster: Cluster, method: str, **fields: object) -> int:
    """Call the first member, and return its revision."""
    with Connection(cluster.members[0]) as member:
        return int(member.call(method, member.login("root"), **fields).header.revision)


def wait_tokens_expired(cluster: Cluster) -> None:
    """Wait until a token has expired that is newer than the programs'. A use would renew it."""
    with Connection(cluster.members[0]) as member:
        unused = [member.login("root") for _ in range(PROBES)]

        def is_expired() -> bool:
            try:
                member.call("Range", unused.pop(), key=b"a")
            except Refused as refusal:
                return "invalid auth token" in refusal.args[1]
            return False

        wait_until(is_expired, "tokens do not expire", interval_s=0.5)


@pytest.mark.parametrize(
    ("kind", "tokens", "routes"),
    [
        extended("kvorum3.5", "jwt", ROUTES[:2], id="quick"),
        *(
            extended(maker + version, tokens, ROUTES, id=f"{maker}{version}-{tokens}")
            for version in ("3.5", "3.6", "3.7")
            for tokens in ("simple", "jwt")
            for maker in ("stock", "kvorum")
        ),
    ],
)
def test_long_lived_go_client_sees_the_same_as_on_stock(
    kind: str, tokens: str, routes: Sequence[str], tmp_path: Path
) -> None:
    is_jwt = tokens == "jwt"
    long_ttl = jwt_flag(tmp_path) if is_jwt else "--auth-token-ttl=3600"
    short_ttl = long_ttl.replace("ttl=1h", f"ttl={SHORT_TTL_S}s")
    short_ttl = short_ttl.replace("ttl=3600", f"ttl={SHORT_TTL_S}")
    with ExitStack() as stack:
        flags = ["--bcrypt-cost=4", long_ttl]
        cluster = stack.enter_context(start_cluster([kind] * 3, flags=flags))
        cluster.move_leader(0)
        second_id = cluster.status(1).header.member_id
        with Connection(cluster.members[0]) as member:
            member.enable_auth({"app": {b"a": "READWRITE"}})
        apps = stack.enter_context(start_applications(cluster.targets[0], routes, kind[-3:]))
        apps.expect_working("start", new_watch=OK)
        early_revision = as_root(cluster, "Range", key=b"a")

        permission = {"permType": "READ", "key": b"b"}
        as_root(cluster, "RoleGrantPermission", name="app", perm=permission)
        apps.expect_working("role change", new_watch=STALE if is_jwt else OK)

        # The same password again ends the tokens too, and the program can still log in.
        as_root(cluster, "UserChangePassword", name="app", password=PASSWORD)
        # The one documented difference: on Kvorum a JWT is then invalid, not just stale.
        ended = STALE if is_jwt and not is_kvorum(kind) else INVALID
        apps.expect_working("password change", new_watch=ended)

        as_root(cluster, "Compact", revision=early_revision, physical=True)
        apps.expect_working("compaction", new_watch=ended)

        as_root(cluster, "MoveLeader", targetID=second_id)
        apps.expect_working("leader change", new_watch=ended)

        # Stock's proxy resumes its watches with the ended token, and tells nobody.
        apps.beyond_stock_proxy |= {"busy watch", "idle watch", "new watch"}
        cluster.kill(0)
        cluster.restart(0)
        apps.expect_working("crash", new_watch=OK)

        # Tokens are short-lived only from here on, so that none has expired in an earlier phase.
        # The role change ends the long-lived JWTs, with which a proxy would resume its watches.
        as_root(cluster, "RoleAdd", name="unrelated")
        cluster.members[0].extra_flags.append(short_ttl)
        cluster.restart(0)
        apps.expect_working("restart", new_watch=None)

        apps.expect("restart", "pause")
        wait_tokens_expired(cluster)
        if not is_jwt:  # 5 s into a stream, our proxy renews its token once, by a status request
            wait_tokens_expired(cluster)
        apps.expect("token expiry", "resume")
        apps.expect_working("token expiry", new_watch=INVALID)
        apps.expect("token expiry", "unlock")
