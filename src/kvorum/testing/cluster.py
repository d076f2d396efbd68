"""`EtcdCluster`: members in child processes, on free ports and without fsync."""

import asyncio
import os
import re
import secrets
import signal
import socket
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Self, Unpack

from kvorum.client import Client
from kvorum.errors import CompactedError, LeaseNotFoundError, WireError
from kvorum.facade import AsyncEtcd, Etcd, Settings
from kvorum.facade.loop import run
from kvorum.ops.local.cluster import READY_S_MAX, STATUS_S_MAX, LocalCluster
from kvorum.ops.local.member import HOST, KVORUM, POLL_S, LocalClusterError, Starting, wait_ready
from kvorum.ops.status.http_probes import fetch
from kvorum.proto.ranges import prefix_range
from kvorum.testing.network import PeerNetwork

SETUP_TIMEOUT_S = 30.0
DISCONNECT_S_MAX = 0.2
"""How long a member may take to notice that a client has closed."""
_KEEP_ALIVE_CALLS = re.compile(
    rb'(?m)^grpc_server_(started|handled)_total{.*grpc_method="LeaseKeepAlive".*} (\S+)$'
)


class EtcdCluster:
    """A disposable cluster that runs during a `with` block. Members are numbered from 1.

    They are killed when this process ends, even by SIGKILL.

    Args:
        directory: An empty directory for the data, logs and certificates.
        size: The number of members: 1, 3, 5 or 7.
        tls: Require TLS with client certificates.
        auth: Enable authentication, with the user `root`.
        flags: Further `etcd` flags.
        binary: The path of an `etcd` to run instead of Kvorum.
    """

    def __init__(
        self,
        directory: str | os.PathLike[str],
        *,
        size: int = 1,
        tls: bool = False,
        auth: bool = False,
        flags: Sequence[str] = (),
        binary: str | os.PathLike[str] | None = None,
    ) -> None:
        self.directory = Path(directory)
        self._size, self._tls, self._flags, self._binary = size, tls, flags, binary
        self._password = secrets.token_hex(8) if auth else None
        self._processes: dict[int, Starting] = {}
        self._paused: set[int] = set()
        self._isolated: set[int] = set()
        self._has_dropped_clients = False
        self._network = PeerNetwork()
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        try:
            self._create()
            self.restart(*range(1, self._size + 1))
            self._admin = self._stack.enter_context(self.client(timeout_s=SETUP_TIMEOUT_S))
            if self._password:
                with Etcd(self.endpoints, tls=self._settings["tls"]) as etcd:
                    etcd.call(partial(_enable_auth, self._password))
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        with self._stack:
            self.kill(*self._processes)

    @property
    def endpoints(self) -> list[str]:
        """The members' client URLs."""
        return self._local.endpoints

    @property
    def endpoint(self) -> str:
        """The first member's client URL."""
        return self.endpoints[0]

    @property
    def host(self) -> str:
        return HOST

    @property
    def port(self) -> int:
        """The first member's client port."""
        return self._local.member(1).client_port

    @property
    def env(self) -> dict[str, str]:
        """The `ETCDCTL_*` variables for `etcdctl` and `Etcd.from_env`."""
        env = {"ETCDCTL_ENDPOINTS": ",".join(self.endpoints)} | self._local.client_variables
        return env | ({"ETCDCTL_USER": f"root:{self._password}"} if self._password else {})

    def client(self, **settings: Unpack[Settings]) -> Etcd[str]:
        """Return a new client with the cluster's endpoints and credentials."""
        return Etcd(self.endpoints, **(self._settings | settings))

    def async_client(self, **settings: Unpack[Settings]) -> AsyncEtcd[str]:
        """Return a new asynchronous client with the cluster's endpoints and credentials."""
        return AsyncEtcd(self.endpoints, **(self._settings | settings))

    def kill(self, *numbers: int) -> None:
        """Send SIGKILL to members, and wait until they have exited."""
        for number in numbers:
            self._local.member(number)  # raises for an unknown number
            self._paused.discard(number)
            if child := self._processes.pop(number, None):
                self._has_dropped_clients = True
                child.process.kill()
                child.process.wait()

    def restart(self, *numbers: int) -> None:
        """Kill members and start them on their data. Given a quorum, wait until they serve."""
        self.kill(*numbers)
        env = {name: text for name, text in os.environ.items() if not name.startswith("ETCD_")}
        for number in numbers:
            self._processes[number] = self._local.member(number).start(env, dies_with_parent=True)
        if quorum := self._quorum():
            wait_ready([self._processes[number] for number in quorum], READY_S_MAX)

    def pause(self, *numbers: int) -> None:
        """Freeze members with SIGSTOP. Their connections stay open."""
        for number in numbers:
            self._local.member(number).signal(signal.SIGSTOP)
            self._paused.add(number)

    def resume(self, *numbers: int) -> None:
        """Let paused members continue."""
        for number in numbers:
            self._local.member(number).signal(signal.SIGCONT)
            self._paused.discard(number)

    def partition(self, *numbers: int) -> None:
        """Cut members off from the others, in place of an earlier partition.

        They still reach each other, and clients still reach them.
        """
        run(partial(self._network.isolate, [self._local.member(number) for number in numbers]))
        self._isolated = set(numbers)

    def heal(self) -> None:
        """End the partition."""
        self.partition()

    def leader(self) -> int:
        """Wait until the members that can form a quorum agree on a leader, and return its number.

        Raises:
            LocalClusterError: There is no quorum, or no leader within a minute.
        """
        deadline = time.monotonic() + READY_S_MAX
        while (quorum := self._quorum()) and time.monotonic() < deadline:
            with suppress(WireError):
                if number := self._admin.call(partial(self._find_leader, quorum)):
                    return number
            time.sleep(POLL_S)
        raise LocalClusterError("the cluster has no leader")

    def expire_leases(self) -> None:
        """End every lease now, which deletes the keys of all locks, leaders and registrations."""
        self._admin.call(_revoke_leases)

    def compact(self) -> None:
        """Discard all history, so that a read or a watch of an earlier revision fails."""
        self._admin.call(_compact)

    def reset(self) -> bool:
        """Delete all keys and leases, and return whether the cluster is fit for another test.

        It is not if a member is down, paused or partitioned, if the members, users or roles have
        changed, or if an alarm is active.
        """
        running = [child for child in self._processes.values() if child.process.poll() is None]
        if len(running) < self._size or self._paused or self._isolated:
            return False
        try:
            return self._admin.call(self._reset)
        except WireError:
            return False

    def _may_have_lease_holders(self) -> bool:
        """Return whether a client that has renewed a lease may still be open.

        Its registrations and candidates would return after a reset. The leases do not tell, since
        it may be between two of them. Its keep-alive stream does, unless a restart has broken that.
        """
        deadline = time.monotonic() + DISCONNECT_S_MAX
        while not self._has_dropped_clients and time.monotonic() < deadline:
            if not any(map(self._count_keep_alive_streams, self.endpoints)):
                return False
            time.sleep(POLL_S)
        return True

    def _count_keep_alive_streams(self, endpoint: str) -> float:
        calls = _KEEP_ALIVE_CALLS.findall(fetch(endpoint, "/metrics", self._settings["tls"]))
        return sum(float(count) if state == b"started" else -float(count) for state, count in calls)

    def _retire(self) -> socket.socket:
        """Kill the first member, and return a socket that keeps its port from other members."""
        self.kill(1)
        return _bind(self.port)

    async def _reset(self, client: Client) -> bool:
        _, _, users, roles, members, alarms = await asyncio.gather(
            client.kv.delete(*prefix_range(b"")),
            _revoke_leases(client),
            client.auth.user_list(),
            client.auth.role_list(),
            client.cluster.member_list(),
            client.maintenance.alarms(),
        )
        expected = ["root"] if self._password else []
        is_auth_intact = list(users.users) == list(roles.roles) == expected
        return is_auth_intact and len(members.members) == self._size and not alarms.alarms

    async def _find_leader(self, quorum: list[int], client: Client) -> int | None:
        """Return the leader's number, or None unless all of `quorum` agree on one among them."""
        numbers, leaders = {}, set()
        for number in quorum:
            url = self.endpoints[number - 1]
            status = await client.maintenance.status(url, timeout_s=STATUS_S_MAX)
            numbers[status.header.member_id] = number
            leaders.add(status.leader)
        return numbers.get(leaders.pop()) if len(leaders) == 1 else None

    def _quorum(self) -> list[int]:
        """Return the members that run and reach each other, if they are a majority."""
        active = self._processes.keys() - self._paused
        side = max(active & self._isolated, active - self._isolated, key=len)
        return sorted(side) if 2 * len(side) > self._size else []

    @property
    def _settings(self) -> Settings:
        tls = self._local.certificates.client_options() if self._tls else None
        return Settings(tls=tls, user="root" if self._password else None, password=self._password)

    def _create(self) -> None:
        size = self._size
        # Stock's single member waits for an election timeout, which also limits the shortest TTL.
        tick_ms = 10 if size == 1 else 100
        flags = [f"--heartbeat-interval={tick_ms}", f"--election-timeout={10 * tick_ms}"]
        flags += ["--unsafe-no-fsync", "--logger=zap", "--bcrypt-cost=4"]
        self._local = LocalCluster(
            self.directory,
            size=size,
            client_ports=[self._reserve_port() for _ in range(size)],
            peer_ports=[self._reserve_port() for _ in range(size)],
            secured=self._tls,
        )
        if self._tls:
            self._local.certificates.make()
        self._stack.callback(run, self._network.close)
        for member in self._local.members:
            member.program = (os.fspath(self._binary),) if self._binary else KVORUM
            member.extra_flags = (*flags, *self._flags)
            if size > 1:
                member.listen_peer_port = self._reserve_port()
                run(partial(self._network.add, member, member.listen_peer_port))

    def _reserve_port(self) -> int:
        """Bind a port without listening: a member can use it, but it is not handed out."""
        return int(self._stack.enter_context(_bind(port=0)).getsockname()[1])


def _bind(port: int) -> socket.socket:
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind((HOST, port))
    return holder


async def _revoke_leases(client: Client) -> None:
    for lease in (await client.leases.list()).leases:
        with suppress(LeaseNotFoundError):
            await client.leases.revoke(lease.ID)


async def _compact(client: Client) -> None:
    revision = (await client.kv.get(b"\0", count_only=True)).header.revision
    with suppress(CompactedError):  # nothing was written since the last compaction
        await client.kv.compact(revision, physical=True)


async def _enable_auth(password: str, client: Client) -> None:
    await client.auth.user_add("root", password, timeout_s=SETUP_TIMEOUT_S)
    await client.auth.role_add("root", timeout_s=SETUP_TIMEOUT_S)
    await client.auth.user_grant_role("root", "root", timeout_s=SETUP_TIMEOUT_S)
    await client.auth.enable(timeout_s=SETUP_TIMEOUT_S)
