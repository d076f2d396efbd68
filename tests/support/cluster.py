"""Clusters of server processes, in any mix of Kvorum and stock etcd.

    with start_cluster(["kvorum3.5", "stock3.5", "stock3.5"]) as cluster:
        cluster.members[0].kill9()      # a tests.support.servers.Server
        cluster.wait_leader()           # the leader's index
        cluster.wait_equal_hashes()     # HashKV of all members at one revision

Kinds: `kvorum`, `kvorum3.2` to `kvorum3.7` (with `--emulated-version`), `stock3.2` to
`stock3.7`, and `stock3.5.1` (see `tests.support.stock`).

`start_cluster(realistic=True)` has what loopback and a fast disk hide: fsyncs of 10 ms, a round
trip of 2 ms, URLs with host names, and members that drop packets while they are down.
"""

import contextlib
import json
import shutil
import signal
import tempfile
import urllib.request
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import grpc
import pytest

from kvorum.errors import PeerUrlExistsError
from kvorum.proto.rpc_pb2 import (
    AlarmRequest,
    HashKVRequest,
    HashKVResponse,
    MemberAddRequest,
    MoveLeaderRequest,
    StatusRequest,
    StatusResponse,
)
from tests.support import slow_disk
from tests.support.calls import Calls
from tests.support.network import namespace
from tests.support.network.hosts import Hosts
from tests.support.network.network import Network
from tests.support.proxy import Proxy
from tests.support.servers import (
    Server,
    ServerError,
    free_port,
    is_healthy,
    server_command,
    start_server,
)
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

READY_S = 60.0
ELECTION_S = 60.0
CATCH_UP_S = 60.0
CALL_S = 5.0
LOG_TAIL_CHARS = 3000

FSYNC_S = 0.010
"""What etcd still calls healthy. Source: etcd's FAQ, on `wal_fsync_duration_seconds`."""
ROUND_TRIP_S = 0.002
SPARE_NODES = 1
"""For members that are added to a realistic cluster."""


def command_of(kind: str) -> tuple[list[str], list[str]]:
    """Return the command and the flags that start a member of `kind`."""
    if kind == "kvorum":
        return server_command(), []
    if kind.startswith("kvorum"):
        return server_command(), [f"--emulated-version={kind.removeprefix('kvorum')}"]
    return [str(require_stock(kind.removeprefix("stock")).etcd)], []


def is_kvorum(kind: str) -> bool:
    return kind.startswith("kvorum")


def host_name(index: int) -> str:
    """Return the name of a member's host in a realistic cluster."""
    return f"m{index + 1}.etcd.test"


def start_member(
    kind: str, *flags: str, client_port: int | None = None, wait: bool = True
) -> contextlib.AbstractContextManager[Server]:
    """Start a single-member cluster; see `start_server`."""
    command, own_flags = command_of(kind)
    return start_server(
        "kvorum" if is_kvorum(kind) else command[0],
        extra_flags=(*own_flags, *flags),
        client_port=client_port,
        wait=wait,
    )


@dataclass(slots=True)
class Cluster:
    """Members and their kinds, by index."""

    folder: Path
    kinds: list[str]
    members: list[Server] = field(default_factory=list)
    advertised: list[str] = field(default_factory=list)
    """Each member's advertised peer URL: the proxy's, if there is one."""
    paused: set[int] = field(default_factory=set)
    proxy: Proxy | None = None
    """Carries the peer traffic, with `proxied=True`."""
    packets: Network | None = None
    """One network namespace per member, with `packets=True` or `realistic=True`."""
    hosts: Hosts | None = None
    """Resolves the names in `endpoints` and `advertised`, with `realistic=True`."""
    disks: list[slow_disk.SlowDisk] = field(default_factory=list)
    """Each member's, with `realistic=True`."""
    env: Mapping[str, str] = field(default_factory=dict)
    """More environment variables of every member."""

    @property
    def network(self) -> Proxy | Network:
        """The injector of network faults."""
        network = self.packets or self.proxy
        assert network is not None, "a cluster without a network of its own"
        return network

    @property
    def endpoints(self) -> list[str]:
        if self.hosts is None:
            return [member.client_url for member in self.members]
        return [
            f"http://{host_name(index)}:{member.client_port}"
            for index, member in enumerate(self.members)
        ]

    @property
    def targets(self) -> list[str]:
        """`address:port` of each member's client port."""
        return [member.target for member in self.members]

    @property
    def initial_cluster(self) -> str:
        return ",".join(
            f"{member.name}={url}"
            for member, url in zip(self.members, self.advertised, strict=True)
        )

    def running(self) -> list[int]:
        """Return the indexes of the members that are running and not paused."""
        return [
            index
            for index, member in enumerate(self.members)
            if member.process is not None and member.returncode is None and index not in self.paused
        ]

    def add_server(
        self,
        kind: str,
        *,
        flags: Sequence[str] = (),
        state: str = "new",
        host: str = "127.0.0.1",
        client_schemes: tuple[str, ...] = ("http",),
        peer_port: int | None = None,
        peer_scheme: str = "http",
        advertised: str | None = None,
    ) -> int:
        """Add a member to `initial_cluster` without starting it, and return its index."""
        command, own_flags = command_of(kind)
        index = len(self.members)
        if self.packets is not None:
            command = [*self.packets.command(index), *command]
            host = self.packets.address(index)
        member = Server(
            command=command,
            name=f"m{index + 1}",
            host=host,
            data_dir=self.folder / f"m{index + 1}",
            log_path=self.folder / f"m{index + 1}.log",
            client_port=free_port(),
            client_schemes=client_schemes,
            peer_port=peer_port or free_port(),
            peer_scheme=peer_scheme,
            env=dict(self.env),
        )
        self.members.append(member)
        if self.hosts is not None:
            self.disks.append(slow_disk.SlowDisk(self.folder / f"{member.name}.fsync", FSYNC_S))
            member.command = [*self.hosts.command(), *self.disks[index].command(), *command]
            advertised = f"{peer_scheme}://{host_name(index)}:{member.peer_port}"
            own_flags.append(f"--advertise-client-urls={self.endpoints[index]}")
            self._set_reachable(index, False)
        self.advertised.append(advertised or member.peer_url)
        if index == len(self.kinds):
            self.kinds.append(kind)
        member.extra_flags = [
            f"--initial-advertise-peer-urls={self.advertised[index]}",
            f"--initial-cluster-state={state}",
            *own_flags,
            *flags,
        ]
        return index

    def start(self, *indexes: int) -> None:
        """Start members, all at once; does not wait."""
        for index in indexes or range(len(self.members)):
            member = self.members[index]
            if not any(flag.startswith("--initial-cluster=") for flag in member.extra_flags):
                member.extra_flags.append(f"--initial-cluster={self.initial_cluster}")
            self._set_reachable(index, True)
            member.start()

    def kill(self, index: int) -> None:
        """Send SIGKILL, also to a paused member."""
        self.paused.discard(index)
        self._set_reachable(index, False)
        self.members[index].kill9()

    def stop(self, index: int) -> int:
        """SIGTERM. Returns the exit code."""
        code = self.members[index].terminate()
        self._set_reachable(index, False)
        return code

    def restart(self, index: int, *, wait: bool = True) -> None:
        """Restart on the same data directory."""
        self._set_reachable(index, True)
        self.members[index].restart(wait=False)
        if wait:
            self.wait_healthy(index)

    def pause(self, index: int) -> None:
        """Send SIGSTOP. The member's connections stay open."""
        process = self.members[index].process
        assert process is not None
        process.send_signal(signal.SIGSTOP)
        self.paused.add(index)

    def resume(self, index: int) -> None:
        process = self.members[index].process
        assert process is not None
        process.send_signal(signal.SIGCONT)
        self.paused.discard(index)

    def move_leader(self, to: int, deadline_s: float = ELECTION_S) -> None:
        """Transfer the leadership to member `to`, and wait until a majority reports it."""

        def is_leader() -> bool:
            leader = self.wait_leader(deadline_s=deadline_s)
            if leader == to:
                return True
            with contextlib.suppress(grpc.RpcError), Calls(self.members[leader].target) as calls:
                target = self.status(to).header.member_id
                calls.move_leader_call(MoveLeaderRequest(targetID=target), timeout=CALL_S)
            return False

        wait_until(is_leader, f"member {to} is not the leader", timeout_s=deadline_s)

    def wait_healthy(self, *indexes: int, deadline_s: float = READY_S) -> None:
        """Wait until the given members, or all, are healthy.

        Raises:
            ServerError: one has exited.
        """
        waiting = list(indexes) or list(range(len(self.members)))

        def are_healthy() -> bool:
            for index in waiting:
                if (code := self.members[index].returncode) is not None:
                    raise ServerError(f"{self._describe(index)} exited with {code}")
            waiting[:] = [index for index in waiting if not self._is_healthy(index)]
            return not waiting

        wait_until(
            are_healthy, lambda: f"{self._describe(waiting[0])} is unhealthy", timeout_s=deadline_s
        )

    def wait_leader(self, *, other_than: int | None = None, deadline_s: float = ELECTION_S) -> int:
        """Wait until a majority reports the same running leader, and return its index."""

        def agreed_leaders() -> list[int]:
            statuses = {}
            for index in self.running():
                with contextlib.suppress(grpc.RpcError):
                    statuses[index] = self.status(index)
            votes = [status.leader for status in statuses.values()]
            return [
                index
                for index, status in statuses.items()
                if votes.count(status.header.member_id) > len(self.members) // 2
                and index != other_than
            ]

        return wait_until(agreed_leaders, "there is no leader", timeout_s=deadline_s)[0]

    def wait_open_to_changes(self, deadline_s: float = READY_S) -> None:
        """Wait until the strict reconfiguration check passes: all members connected for 5 s.

        This is much cheaper than repeating `etcdctl member add` until it succeeds.
        """
        for index in self.running():
            with Calls(self.members[index].target) as calls:
                wait_until(
                    partial(_accepts_reconfiguration, calls, self.advertised[index]),
                    partial(self._describe, index),
                    timeout_s=deadline_s,
                )

    def wait_version(self, index: int, minor: str, deadline_s: float = READY_S) -> None:
        """Wait until a member reports the cluster version `minor`, such as "3.3"."""

        def is_reached() -> bool:
            url = f"{self.members[index].client_url}/version"
            with urllib.request.urlopen(url, timeout=CALL_S) as response:
                return json.load(response)["etcdcluster"] == f"{minor}.0"

        wait_until(is_reached, f"the cluster version is not {minor}", timeout_s=deadline_s)

    def wait_version_everywhere(self, minor: str) -> None:
        """Wait until every running member reports the cluster version `minor`."""
        for index in self.running():
            self.wait_version(index, minor)

    def wait_log(self, index: int, text: str, deadline_s: float = READY_S) -> None:
        """Wait until the member's server log contains `text`."""
        self.members[index].wait_log(text, deadline_s)

    def wait_equal_hashes(
        self, indexes: Iterable[int] = (), deadline_s: float = CATCH_UP_S
    ) -> HashKVResponse:
        """Wait until the given members, or all, have the same revision and HashKV."""
        chosen = list(indexes) or list(range(len(self.members)))
        states: dict[int, tuple[int, int, int] | None] = {}

        def common_hash() -> HashKVResponse | None:
            for index in chosen:
                response = self._hash_of(index, deadline_s)
                if response is None:
                    states[index] = None
                    return None
                states[index] = (response.header.revision, response.hash, response.compact_revision)
            return response if len(set(states.values())) == 1 else None

        return wait_until(common_hash, lambda: f"members differ: {states}", timeout_s=deadline_s)

    def status(self, index: int) -> StatusResponse:
        """Return the member's Maintenance.Status, or raise grpc.RpcError."""
        with Calls(self.members[index].target) as calls:
            return calls.status_call(StatusRequest(), timeout=CALL_S)

    def _set_reachable(self, index: int, is_reachable: bool) -> None:
        """In a realistic cluster the host is down with its member: it sends no FIN and no RST."""
        if self.hosts is not None and self.packets is not None:
            (self.packets.plug if is_reachable else self.packets.unplug)(index)

    def _is_healthy(self, index: int) -> bool:
        member = self.members[index]
        return is_healthy(member.client_port, host=member.host)

    def _hash_of(self, index: int, timeout_s: float) -> HashKVResponse | None:
        """A hash reads every revision, and a retry would start over: so it gets all the time."""
        with Calls(self.members[index].target) as calls:
            try:
                answer: HashKVResponse = calls.hash_kv_call(HashKVRequest(), timeout=timeout_s)
            except grpc.RpcError:
                return None
            return answer

    def _describe(self, index: int) -> str:
        member = self.members[index]
        tail = member.log_text()[-LOG_TAIL_CHARS:]
        return f"{member.name} ({self.kinds[index]}); end of its log:\n{tail}\n{member.name}"

    def close(self) -> None:
        """Kill every process."""
        if self.proxy is not None:
            self.proxy.close()
        for index in list(self.paused):
            self.resume(index)
        for member in self.members:
            if member.process is not None and member.process.poll() is None:
                member.process.kill()
        for member in self.members:
            if member.process is not None:
                member.process.wait()
        if self.packets is not None:
            self.packets.close()


def _accepts_reconfiguration(calls: Calls, peer_url: str) -> bool:
    """Add an existing peer URL: that fails as a duplicate only after the health check passes."""
    request = MemberAddRequest(peerURLs=[peer_url], isLearner=True)
    try:
        calls.member_add_call(request, timeout=CALL_S)
    except grpc.RpcError as error:
        return error.details() == PeerUrlExistsError.text
    raise AssertionError(f"{peer_url} was added twice")


def _commits(target: str) -> bool:
    """Send a proposal that changes nothing. One that is written to a broken stream is lost."""
    with Calls(target) as calls:
        try:
            calls.alarm_call(AlarmRequest(action=AlarmRequest.GET), timeout=1)
        except grpc.RpcError:
            return False
    return True


def _make_realistic(cluster: Cluster) -> None:
    network = cluster.packets = Network(len(cluster.kinds) + SPARE_NODES, round_trip_s=ROUND_TRIP_S)
    addresses = {host_name(node): network.address(node) for node in range(network.count)}
    cluster.hosts = Hosts(cluster.folder / "hosts", addresses)
    if (reason := cluster.hosts.why_not() or slow_disk.why_not()) is not None:
        pytest.skip(reason)


@contextlib.contextmanager
def start_cluster(
    kinds: Sequence[str] = ("kvorum", "kvorum", "kvorum"),
    *,
    flags: Sequence[str] = (),
    flags_of: Callable[[int, str], Sequence[str]] = lambda index, kind: (),
    env: Mapping[str, str] | None = None,
    peer_scheme: str = "http",
    wait: bool = True,
    proxied: bool = False,
    packets: bool = False,
    realistic: bool = False,
) -> Iterator[Cluster]:
    """Run a healthy cluster during the `with` block; then kill it and remove its files.

    Args:
        flags: more flags of every member.
        flags_of: more flags of one member, by its index and kind.
        env: more environment variables of every member.
        peer_scheme: `https` needs certificate flags.
        wait: False returns when the processes are started.
        proxied: the members reach each other through `cluster.proxy`.
        packets: run the members in network namespaces; skips the test if the kernel has none.
        realistic: as `packets`, with the disks, network and names of the module's docstring.
    """
    if (packets or realistic) and (reason := namespace.why_not()) is not None:
        pytest.skip(reason)
    cluster = Cluster(Path(tempfile.mkdtemp(prefix="kvorum-cluster-")), list(kinds), env=env or {})
    try:
        ports = [free_port() for _ in kinds]
        urls: list[str | None] = [None for _ in kinds]
        if proxied:
            cluster.proxy = Proxy(ports)
            urls = [f"http://127.0.0.1:{port}" for port in cluster.proxy.ports]
        if realistic:
            _make_realistic(cluster)
        elif packets:
            cluster.packets = Network(len(kinds))
        for index, (kind, port, url) in enumerate(zip(kinds, ports, urls, strict=True)):
            own = [*flags, *flags_of(index, kind)]
            cluster.add_server(
                kind, flags=own, peer_port=port, peer_scheme=peer_scheme, advertised=url
            )
        cluster.start()
        if wait or proxied:
            cluster.wait_healthy()
            cluster.wait_leader()
        if cluster.proxy is not None:
            for index in range(len(kinds)):
                cluster.proxy.member_ids[cluster.status(index).header.member_id] = index
            cluster.proxy.reset_all()  # faults would not affect connections of unknown senders
            for target in cluster.targets:
                wait_until(partial(_commits, target), "the members reconnect", timeout_s=READY_S)
            cluster.wait_leader()
        yield cluster
    finally:
        cluster.close()
        shutil.rmtree(cluster.folder, ignore_errors=True)
