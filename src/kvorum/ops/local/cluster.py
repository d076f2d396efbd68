"""A cluster of processes on this machine, for tests and development.

    with LocalCluster(Path("cluster"), size=3) as cluster:
        Client(cluster.endpoints)
        cluster.kill(2)
        cluster.restart(2)

The cluster's directory holds everything needed to reopen it later, or from another program:
`LocalCluster.opened(folder)`.

    <dir>/cluster.json    the members, their ports and flags
    <dir>/m1, m1.log, m1.pid, …
"""

import asyncio
import contextlib
import json
import shutil
import signal
import socket
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Self

from kvorum.client import Client
from kvorum.errors import ConfigError, WireError
from kvorum.files.presence import path_exists
from kvorum.ops.local.member import (
    HOST,
    LocalClusterError,
    LocalMember,
    LocalMemberRemovedError,
    NotReadyError,
    Starting,
    wait_ready,
)
from kvorum.ops.local.pki import Certificates
from kvorum.ops.members.execute import initial_cluster, remove_member, retry_member_change
from kvorum.ops.members.plan import NewMember
from kvorum.ops.operation.output import pluralize
from kvorum.ops.status.cluster_status import fetch_cluster_status
from kvorum.proto.rpc_pb2 import StatusResponse

SIZES = (1, 3, 5, 7)
FIRST_CLIENT_PORT, PORT_STEP = 2379, (0, 20_000, 30_000, 40_000, 50_000, 51_000, 52_000)
"""Member 1 is at 2379, member 2 at 22379, member 3 at 32379: as in etcd's own examples."""
READY_S_MAX = 60.0
ALONE_S_MAX = 5.0
"""How long to watch a member that has no quorum: it cannot become ready, only fail to start."""
STATUS_S_MAX = 1.0
REPLACE_S_MAX = 30.0
_FILE = "cluster.json"


class LocalCluster:
    """A cluster of processes on this machine.

    As a context manager it starts all members, and stops them on exit. An existing cluster keeps
    its ports and its TLS setting; `extra_flags` replaces the previous flags.

    Args:
        folder: the directory for all data; created if it is missing.
        size: the number of members.
        client_ports: one per member; by default 2379, 22379, 32379, …
        peer_ports: one per member; by default each client port plus one.
        extra_flags: `etcd` flags for every member.
        secured: use mTLS, with certificates in the subdirectory `pki`.

    Raises:
        LocalClusterError: the directory holds a cluster of another size or on other ports, or the
            ports are invalid or in use.
    """

    def __init__(
        self,
        folder: Path,
        *,
        size: int = 3,
        client_ports: Sequence[int] = (),
        peer_ports: Sequence[int] = (),
        extra_flags: Sequence[str] = (),
        secured: bool = False,
    ) -> None:
        self.folder = folder.absolute()
        self.certificates = Certificates(self.folder)
        self._children: list[Starting] = []
        self.removed: list[LocalMember] = []
        """The members that were not started because they have been removed from the cluster."""
        if path_exists(self.folder / _FILE):
            self.members = _read(self.folder)
            if len(self.members) != size:
                raise LocalClusterError(
                    f"{folder} holds a cluster of {pluralize(len(self.members), 'member')}; "
                    f"start it with --size={len(self.members)}, or use another --dir"
                )
            _check_same(
                "client", client_ports, [member.client_port for member in self.members], folder
            )
            _check_same("peer", peer_ports, [member.peer_port for member in self.members], folder)
            if secured and not self.is_secured:
                raise LocalClusterError(
                    f"{folder} holds a cluster without TLS; for one with TLS, use another --dir"
                )
            for member in self.members:
                member.extra_flags = tuple(extra_flags)
            return
        self.members = _new_members(
            self.folder, size, client_ports, peer_ports, tuple(extra_flags), secured=secured
        )
        self.folder.mkdir(parents=True, exist_ok=True)
        self._write()

    @classmethod
    def opened(cls, folder: Path) -> LocalCluster:
        """Open the existing cluster in a directory.

        Raises:
            LocalClusterError: there is none.
        """
        members = _read(folder.absolute())
        flags = members[0].extra_flags if members else ()
        return cls(folder, size=len(members), extra_flags=flags)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def is_secured(self) -> bool:
        return any(member.is_secured for member in self.members)

    @property
    def client_variables(self) -> dict[str, str]:
        """The `ETCDCTL_*` variables that `etcdctl` needs in addition to the endpoints."""
        if not self.is_secured:
            return {}
        made = self.certificates
        return {
            "ETCDCTL_CACERT": str(made.ca),
            "ETCDCTL_CERT": str(made.client_cert),
            "ETCDCTL_KEY": str(made.client_key),
        }

    def _client(self, endpoints: Sequence[str]) -> Client:
        tls = self.certificates.client_options() if self.is_secured else None
        return Client(endpoints, tls=tls)

    @property
    def endpoints(self) -> list[str]:
        """The client URLs of all members."""
        return [member.client_url for member in self.members]

    def start(self, check: Callable[[], None] | None = None) -> None:
        """Start all members and wait until they serve.

        Args:
            check: called while waiting. If it raises, all members are stopped again.

        Raises:
            LocalClusterError: a member is already running, or one fails to start; in the latter
                case all are stopped again.
        """
        # Check first, so that a failure does not stop members that another program started.
        for member in self.members:
            if (pid := member.pid()) is not None:
                raise LocalClusterError(
                    f"the cluster in {self.folder} is running: {member.name} is process {pid} "
                    f"(`kvorum local-cluster --dir={self.folder} stop` stops all). For another "
                    "cluster use another --dir and other --client-ports"
                )
        if self.is_secured:
            try:
                self.certificates.make()
            except ConfigError as error:
                raise LocalClusterError(str(error)) from None
        try:
            for member in self.members:
                self._children.append(member.start())
            self._wait_all(check)
        except BaseException:
            self.stop()
            raise
        self._write()

    def _wait_all(self, check: Callable[[], None] | None) -> None:
        """Wait for the started members, except for those that the cluster has removed."""
        while True:
            try:
                wait_ready(self._children, READY_S_MAX, check)
            except LocalMemberRemovedError as error:
                self._children = [
                    child for child in self._children if child.member is not error.member
                ]
                if not self._children:
                    raise
                self.removed.append(error.member)
            else:
                return

    def stop(self) -> None:
        """Stop all running members, whoever started them.

        The leader stops last, so that it does not transfer leadership to a member that is stopping
        too.
        """
        running = self.running()
        leaders = [
            member
            for member, status in zip(self.members, self.statuses(), strict=True)
            if member in running and status is not None and status.leader == status.header.member_id
        ]
        for group in ([member for member in running if member not in leaders], leaders):
            for member in group:
                with contextlib.suppress(LocalClusterError):  # it has already exited
                    member.signal(signal.SIGTERM)
            for member in group:
                self._reap(member)
        self._children.clear()

    def running(self) -> list[LocalMember]:
        """Return the members whose processes are running."""
        return [member for member in self.members if member.pid() is not None]

    def forget_ended(self) -> None:
        """Reap child processes that have exited, so that they do not remain zombies."""
        self._children = [child for child in self._children if child.process.poll() is None]

    def kill(self, number: int) -> None:
        """Send SIGKILL to a member; members are numbered from 1.

        Raises:
            LocalClusterError: it is not running, or does not exist.
        """
        member = self.member(number)
        member.signal(signal.SIGKILL)
        self._reap(member)

    def stop_member(self, number: int) -> None:
        """Stop a member gracefully."""
        member = self.member(number)
        member.signal(signal.SIGTERM)
        self._reap(member)

    def restart(self, number: int) -> None:
        """Restart a member on its data and wait until it serves, stopping it first if necessary.

        Raises:
            LocalClusterError: it does not start.
        """
        member = self.member(number)
        if member.pid() is not None:
            self.stop_member(number)
        self._start(member)

    def replace(self, number: int) -> list[str]:
        """Replace a member with a new one on the same ports, as after a disk failure.

        Returns:
            The equivalent etcdctl and etcd commands.

        Raises:
            LocalClusterError: the others have no quorum (nothing was stopped), or reject the
                change.
        """
        member = self.member(number)
        if len(self.members) == 1:
            raise LocalClusterError(
                f"{member.name} is the only member, so a new one could not get its data. `restart "
                "1` restarts it with its data"
            )
        others = [other for other in self.running() if other is not member]
        if not self._is_majority(len(others)):
            raise LocalClusterError(
                f"to replace {member.name}, a quorum must run without it ({len(others)} of "
                f"{len(self.members)} running): start others first (`restart N`)"
            )
        if member.pid() is not None:
            self.kill(number)
        try:
            commands, initial = asyncio.run(self._replace_membership(member))
        except TimeoutError:
            raise LocalClusterError(
                "the membership change timed out: start the missing members first. See `kvorum "
                f"member list --endpoints={others[0].client_url}`"
            ) from None
        except WireError as error:
            raise LocalClusterError(f"the cluster rejected the change: {error.message}") from None
        aside = 1
        while path_exists(kept := self.folder / f"{member.name}.replaced-{aside}"):
            aside += 1
        if path_exists(member.data_dir):
            shutil.move(member.data_dir, kept)
        member.initial_cluster_state = "existing"
        member.initial_cluster = initial
        self._write()
        self._start(member)
        return [
            *commands,
            f"ETCD_NAME={member.name} ETCD_INITIAL_CLUSTER_STATE=existing "
            f"ETCD_INITIAL_CLUSTER={member.initial_cluster} etcd …",
        ]

    async def _replace_membership(self, member: LocalMember) -> tuple[list[str], str]:
        """Remove and re-add a member; return the equivalent commands and `--initial-cluster`."""
        others = [other.client_url for other in self.members if other is not member]
        # Use the variable: etcdctl rejects the flag if the variable is already set.
        variables = {"ETCDCTL_ENDPOINTS": ",".join(others)} | self.client_variables
        etcdctl = " ".join([*(f"{name}={text}" for name, text in variables.items()), "etcdctl"])
        async with self._client(others) as client, asyncio.timeout(REPLACE_S_MAX):
            listed = await client.cluster.member_list()
            old = [entry.ID for entry in listed.members if member.peer_url in entry.peerURLs]
            commands = []
            for member_id in old:
                await remove_member(client, member_id)
                commands.append(f"{etcdctl} member remove {member_id:x}")
            await retry_member_change(partial(client.cluster.member_add, [member.peer_url]))
            commands.append(f"{etcdctl} member add {member.name} --peer-urls={member.peer_url}")
            # This includes members that were added manually.
            view = await fetch_cluster_status(client)
        return commands, initial_cluster(view.members, NewMember(member.name, (member.peer_url,)))

    def statuses(self) -> list[StatusResponse | None]:
        """Return each member's Status response; None for an unreachable one."""
        return asyncio.run(self._statuses())

    async def _statuses(self) -> list[StatusResponse | None]:
        async with self._client(self.endpoints) as client:

            async def ask(url: str) -> StatusResponse | None:
                try:
                    return await client.maintenance.status(url, timeout_s=STATUS_S_MAX)
                except WireError:
                    return None

            return list(await asyncio.gather(*map(ask, self.endpoints)))

    def member(self, number: int) -> LocalMember:
        """Return a member by its number, starting at 1.

        Raises:
            LocalClusterError: there is no such member.
        """
        if not 1 <= number <= len(self.members):
            raise LocalClusterError(
                f"there is no member {number}: they are 1 to {len(self.members)}"
            )
        return self.members[number - 1]

    def _is_majority(self, count: int) -> bool:
        return 2 * count > len(self.members)

    def _start(self, member: LocalMember) -> None:
        child = member.start()
        self._children.append(child)
        running = 1 + sum(other is not member for other in self.running())
        if self._is_majority(running):
            wait_ready([child], READY_S_MAX)
            return
        try:
            wait_ready([child], ALONE_S_MAX)
        except NotReadyError:
            raise LocalClusterError(
                f"{member.name} has started and is waiting for quorum: {running} of "
                f"{len(self.members)} members are running. Start others too (`restart N`)"
            ) from None

    def _reap(self, member: LocalMember) -> None:
        """Wait for a member's process to exit, and reap it if it is a child."""
        member.wait_gone()
        for child in [child for child in self._children if child.member is member]:
            child.process.wait()
            self._children.remove(child)

    def _write(self) -> None:
        records = [member.record() for member in self.members]
        (self.folder / _FILE).write_text(json.dumps({"members": records}, indent=1) + "\n")


def _new_members(
    folder: Path,
    size: int,
    client_ports: Sequence[int],
    peer_ports: Sequence[int],
    extra_flags: tuple[str, ...],
    *,
    secured: bool,
) -> list[LocalMember]:
    if size not in SIZES:
        known = ", ".join(map(str, SIZES))
        raise LocalClusterError(f"a cluster of {size} members: the size must be one of {known}")
    clients = list(client_ports) or [FIRST_CLIENT_PORT + step for step in PORT_STEP[:size]]
    peers = list(peer_ports) or [port + 1 for port in clients]
    if not peer_ports and len({*clients}) == size and (shared := {*clients} & {*peers}):
        raise LocalClusterError(
            f"port {min(shared)} is needed twice: each peer port is the client port plus one. "
            "Leave a gap between the client ports, or pass --peer-ports"
        )
    if len(clients) != size or len(peers) != size or len({*clients, *peers}) != 2 * size:
        raise LocalClusterError(
            f"--size={size} needs {pluralize(size, 'client port')} and "
            f"{pluralize(size, 'peer port')}, all distinct"
        )
    for port in (*clients, *peers):
        _check_free(port)
    members = [
        LocalMember(folder, f"m{number}", client, peer, extra_flags=extra_flags, is_secured=secured)
        for number, (client, peer) in enumerate(zip(clients, peers, strict=True), start=1)
    ]
    for member in members:
        member.initial_cluster = _initial_cluster(members)
    return members


def _check_free(port: int) -> None:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except (OSError, OverflowError) as error:
            raise LocalClusterError(
                f"cannot bind port {port} of {HOST} ({error}); choose others: "
                "--client-ports=12379,22379,32379, or `make up PORTS=12379,22379,32379`. Each "
                "peer port is the client port plus one"
            ) from None


def _check_same(purpose: str, given: Sequence[int], kept: Sequence[int], folder: Path) -> None:
    """Reject ports that differ from an existing cluster's: they are in its members' URLs."""
    if given and list(given) != kept:
        raise LocalClusterError(
            f"{folder} holds a cluster with the {purpose} ports {','.join(map(str, kept))}, which "
            f"cannot change: omit --{purpose}-ports (make up: PORTS), or use another directory "
            "(--dir; make up: DATA)"
        )


def _initial_cluster(members: Sequence[LocalMember]) -> str:
    return ",".join(f"{member.name}={member.peer_url}" for member in members)


def _read(folder: Path) -> list[LocalMember]:
    try:
        stored = json.loads((folder / _FILE).read_text())
        return [LocalMember.from_record(folder, record) for record in stored["members"]]
    except FileNotFoundError:
        raise LocalClusterError(f"{folder} holds no cluster; start one first") from None
    except (ValueError, KeyError, TypeError) as error:
        raise LocalClusterError(f"{folder / _FILE} cannot be read: {error}") from None
