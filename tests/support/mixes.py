"""The ways in which a member of one version comes to two members of another.

    await run(Mix("join", running="stock3.4", newcomer="kvorum3.5"), tmp_path, Process)

Kinds are those of `tests.support.cluster`. `tests/interop/mixes/` runs the steps on processes,
beside stock etcd, and `tests/unit/embed/test_member_mixes.py` on emulated members in the test's
event loop.
"""

import asyncio
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, closing, suppress
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from kvorum.cli.etcd.flags import load
from kvorum.embed import Config, Member
from kvorum.logs.logger import NO_LOG
from kvorum.proto import capabilities, entries
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import ConfChange, Entry, EntryType
from kvorum.proto.versions import EMULATED_MINORS, Version, parse_version
from kvorum.wal import WalSnapshot
from kvorum.wal.reader import read_to_end
from tests.support.calls import Calls
from tests.support.cluster import command_of
from tests.support.proxy import Proxy
from tests.support.servers import Server, free_port, http_request
from tests.support.waiting import async_wait_until

STEPS = ("found", "found_late", "join", "join_as_learner", "join_with_restart", "join_by_snapshot")
ADJACENT = [
    (running, newcomer)
    for running, newcomer in product(EMULATED_MINORS, repeat=2)
    if abs(EMULATED_MINORS.index(running) - EMULATED_MINORS.index(newcomer)) <= 1
]
"""The pairs of versions that etcd supports in one cluster."""

CALL_S = 2.0
SNAPSHOT_COUNT = 20
LOG_TAIL_CHARS = 2000
FLAGS = (
    "--heartbeat-interval=30",
    "--election-timeout=300",
    "--strict-reconfig-check=false",  # it waits for 5 s of connections
)


def version_of(kind: str) -> Version:
    minor = kind.removeprefix("kvorum").removeprefix("stock")
    return parse_version(minor) if minor else Config().version.cluster


class Mix(NamedTuple):
    """A step, the kind of the two running members, and the kind of the third."""

    step: str
    running: str
    newcomer: str

    def __str__(self) -> str:
        return "-".join(self)

    @property
    def oldest(self) -> Version:
        return min(version_of(self.running), version_of(self.newcomer))

    @property
    def is_refused(self) -> bool:
        """Whether the newcomer must exit, because it is older than the cluster that it joins.

        That is the recorded outcome of the mixes of only stock members: they fail in these, and
        succeed in all others. `tests/interop/mixes/test_only_stock.py` repeats that run.
        """
        return self.step.startswith("join") and self.oldest < version_of(self.running)


def mixes(steps: Sequence[str], kinds: Sequence[tuple[str, str]]) -> Iterator[Mix]:
    """Yield each step for each pair of kinds that has it."""
    for step, (running, newcomer) in product(steps, kinds):
        if step != "join_as_learner" or version_of(running) >= capabilities.LEARNER.since:
            yield Mix(step, running, newcomer)


class Process:
    """A member as a process."""

    def __init__(self, server: Server) -> None:
        self.server = server

    def start(self) -> None:
        self.server.start()

    async def kill(self) -> None:
        if self.server.process is not None:
            self.server.kill9()

    def exit_reason(self) -> str:
        """Return why the member has ended by itself, or "" while it runs."""
        if self.server.returncode is None:
            return ""
        return f"exit code {self.server.returncode}: {self.server.log_text()[-LOG_TAIL_CHARS:]}"


class Embedded(Process):
    """A Kvorum member in the running event loop, with the flags of the process."""

    _task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.ensure_future(self._serve())

    async def _serve(self) -> None:
        config = load([*self.server.flags(), "--unsafe-no-fsync"], {}, NO_LOG)
        async with Member(config) as member:
            await member.wait_failed()

    async def kill(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def exit_reason(self) -> str:
        return repr(self._task.exception()) if self._task and self._task.done() else ""


class _Run:
    """The three members of a mix. The last is the newcomer."""

    def __init__(
        self, mix: Mix, folder: Path, make: type[Process], ports: Sequence[int], proxy: Proxy | None
    ) -> None:
        self.mix = mix
        self._proxy = proxy
        self._peer_urls = [f"http://127.0.0.1:{port}" for port in (proxy.ports if proxy else ports)]
        self.members: list[Process] = []
        for index, kind in enumerate((mix.running, mix.running, mix.newcomer)):
            command, own_flags = command_of(kind)
            advertised = f"--initial-advertise-peer-urls={self._peer_urls[index]}"
            server = Server(
                command=command,
                name=f"m{index + 1}",
                data_dir=folder / f"m{index + 1}",
                log_path=folder / f"m{index + 1}.log",
                client_port=free_port(),
                peer_port=ports[index],
                extra_flags=[*own_flags, *FLAGS, advertised],
            )
            self.members.append(make(server))
        *self.running, self.newcomer = self.members

    # The steps.

    async def found(self) -> None:
        self._start(self.members, among=3)

    async def found_late(self) -> None:
        """The cluster version is 3.0 until the third founder starts."""
        self._start(self.running, among=3)
        await self.wait_version(self.running, Version(3, 0))
        await self.put(self.running)
        self._start([self.newcomer], among=3)

    async def join(self) -> None:
        await self._start_running()
        await self._add_newcomer()
        self._start_joining()

    async def join_as_learner(self) -> None:
        await self._start_running()
        member_id = await self._add_newcomer(is_learner=True)
        self._start_joining()
        if self.mix.is_refused:
            return

        async def is_promoted() -> bool:
            request = rpc.MemberPromoteRequest(ID=member_id)
            await _call(self.running[0], "member_promote_call", request)
            listed = await _list_members(self.running[0])
            return bool(listed) and not any(member.isLearner for member in listed)

        await self.put(self.running)
        await self._wait(lambda: _call(self.newcomer, "status_call", rpc.StatusRequest()), "start")
        await self._wait(is_promoted, "promotion")

    async def join_with_restart(self) -> None:
        """The newcomer is killed once it has a WAL, and before any Raft message has reached it."""
        assert self._proxy is not None
        await self._start_running()
        await self._add_newcomer()
        for member in await self._wait(lambda: _list_members(self.running[0]), "member list"):
            self._proxy.member_ids[member.ID] = self._peer_urls.index(member.peerURLs[0])
        self._proxy.cut([2], [0, 1])
        self._start_joining()
        if self.mix.is_refused:
            return
        await self._wait(lambda: any(self.newcomer.server.data_dir.glob("member/wal/*.wal")), "WAL")
        await self.newcomer.kill()
        assert not read_log(self.newcomer)
        self._proxy.heal()
        self.newcomer.start()

    async def join_by_snapshot(self) -> None:
        """After a restart, a member's Raft log begins at its last snapshot."""
        await self._start_running(f"--snapshot-count={SNAPSHOT_COUNT}")
        for _ in range(SNAPSHOT_COUNT // 2):
            await self.put(self.running)
        await self._wait(lambda: all(map(_has_snapshot, self.running)), "snapshots")
        for _ in range(2):  # the WAL's record of a snapshot is written after its file
            await self.put(self.running)
        for member in self.running:
            await member.kill()
        for member in self.running:
            member.start()
        await self.put(self.running)
        await self._add_newcomer()
        self._start_joining()
        if not self.mix.is_refused:
            await self._wait(lambda: _has_snapshot(self.newcomer), "leader's snapshot")

    def _start(self, members: Sequence[Process], *flags: str, among: int) -> None:
        named = ",".join(f"m{n + 1}={url}" for n, url in enumerate(self._peer_urls[:among]))
        for member in members:
            member.server.extra_flags += [f"--initial-cluster={named}", *flags]
            member.start()

    def _start_joining(self) -> None:
        self._start([self.newcomer], "--initial-cluster-state=existing", among=3)

    async def _start_running(self, *flags: str) -> None:
        self._start(self.running, *flags, among=2)
        await self.wait_version(self.running, version_of(self.mix.running))
        await self.put(self.running)

    async def _add_newcomer(self, *, is_learner: bool = False) -> int:
        """Add the newcomer, and return its ID once both running members list it."""
        urls = self._peer_urls[2:]

        async def added_id() -> int | None:
            lists = [await _list_members(member) for member in self.running]
            ids = [member.ID for listed in lists for member in listed if member.peerURLs == urls]
            if not ids:
                request = rpc.MemberAddRequest(peerURLs=urls, isLearner=is_learner)
                await _call(self.running[0], "member_add_call", request)
            return ids[0] if len(ids) == len(lists) else None

        return await self._wait(added_id, "addition")

    # The checks.

    async def put(self, members: Sequence[Process]) -> None:
        """Commit a write through each member."""
        request = rpc.PutRequest(key=b"key")
        for member in members:
            await self._wait(lambda member=member: _call(member, "put_call", request), "write")

    async def wait_version(self, members: Sequence[Process], version: Version) -> None:
        async def is_agreed() -> bool:
            return {await _cluster_version(member) for member in members} == {str(version)}

        await self._wait(is_agreed, f"cluster version {version}")

    async def wait_equal_member_lists(self) -> None:
        expected = {
            member.server.name: ([url], [member.server.client_url])
            for member, url in zip(self.members, self._peer_urls, strict=True)
        }
        lists: list[Mapping[str, object]] = []

        async def are_equal() -> bool:
            lists[:] = [
                {one.name: (one.peerURLs, one.clientURLs) for one in await _list_members(member)}
                for member in self.members
            ]
            return all(listed == expected for listed in lists)

        await self._wait(are_equal, lists)

    async def _wait(self, condition: Callable[[], Any], subject: object) -> Any:
        """Wait for `condition`, and fail as soon as a member exits that should not."""

        def checked() -> Any:
            self.check_no_exit()
            return condition()

        return await async_wait_until(checked, lambda: f"waiting for: {subject}")

    def check_no_exit(self) -> None:
        for member in self.running if self.mix.is_refused else self.members:
            assert not (reason := member.exit_reason()), f"{member.server.name} ended: {reason}"


async def run(mix: Mix, folder: Path, make: type[Process]) -> None:
    """Run the step of a mix, and check its outcome and the Raft log."""
    ports = [free_port() for _ in range(3)]
    async with AsyncExitStack() as stack:
        proxy = None
        if mix.step == "join_with_restart":
            proxy = stack.enter_context(closing(Proxy(ports)))
        cluster = _Run(mix, folder, make, ports, proxy)
        for member in cluster.members:
            stack.push_async_callback(member.kill)
        await getattr(cluster, mix.step)()
        if mix.is_refused:
            reason = await async_wait_until(cluster.newcomer.exit_reason, "the newcomer runs")
            assert "incompatible with current running cluster" in reason
            await cluster.put(cluster.running)
        else:
            await cluster.wait_version(cluster.members, mix.oldest)
            await cluster.wait_equal_member_lists()
            await cluster.put(cluster.members)
        cluster.check_no_exit()
    oldest = version_of(mix.running) if mix.is_refused else mix.oldest
    log = read_log(cluster.running[0])
    assert log
    for entry in log:
        needed = _needed_by(entry)
        assert needed.since <= oldest, f"entry {entry.index} is {needed.name}"


def read_log(member: Process) -> list[Entry]:
    """Return all entries in the WAL of a member that has stopped."""
    collector, _ = read_to_end(member.server.data_dir / "member/wal", WalSnapshot(0, 0))
    return collector.contents.entries


def _needed_by(entry: Entry) -> capabilities.Capability:
    if entry.type == EntryType.CONF_CHANGE:
        kind = ConfChange.decode(entry.data or b"").type
        return capabilities.CONF_CHANGES.get(kind, capabilities.BASELINE)
    if entry.type == EntryType.CONF_CHANGE_V2:
        return capabilities.JOINT_CONSENSUS
    request = entries.decode(entry.data) if entry.data else None
    is_v3 = isinstance(request, InternalRaftRequest)
    return capabilities.needed_by(request) if is_v3 else capabilities.BASELINE


def _has_snapshot(member: Process) -> bool:
    return any((member.server.data_dir / "member/snap").glob("*.snap"))


async def _call(member: Process, method: str, request: Any) -> Any:
    """Return the response, or None for an error."""

    def call() -> Any:
        with suppress(grpc.RpcError), Calls(member.server.target) as calls:
            return getattr(calls, method)(request, timeout=CALL_S)
        return None

    return await asyncio.to_thread(call)


async def _list_members(member: Process) -> list[rpc.Member]:
    response = await _call(member, "member_list_call", rpc.MemberListRequest())
    return [] if response is None else list(response.members)


async def _cluster_version(member: Process) -> str:
    target = f"127.0.0.1:{member.server.peer_port}"
    try:
        response = await asyncio.to_thread(http_request, target, "/version", timeout_s=CALL_S)
        return str(json.loads(response.body)["etcdcluster"])
    except OSError, ValueError:
        return ""
