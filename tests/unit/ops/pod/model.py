"""A StatefulSet in memory. The supervisors are the real ones; everything around them is a model.

Each `await` in a supervisor hands control to `World.step`, so Pods interleave at every request, act
on facts that have become stale, and can be killed between any two effects. Raft is reduced to its
contract: a change takes effect at once if a majority of the voters run and can reach each other.
"""

from __future__ import annotations

import itertools
import random
import types
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvorum.client.calls.endpoint import MemberUrl
from kvorum.cluster.bootstrap import bootstrap
from kvorum.errors import LearnerNotReadyError, PeerUrlExistsError, RequestTimeoutError
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.errors import OperationError
from kvorum.ops.pod import kubernetes, release, supervisor, volume
from kvorum.ops.pod.decision import Peer
from kvorum.ops.pod.volume import Ids
from kvorum.proto.rpc_pb2 import Member, MemberListResponse, ResponseHeader, StatusResponse

RELEASE = release.Release("db", "https://db-{}.db:2380", "https://db-{}.db:2379")
PODS = range(5)
FOREIGN = -1
"""Where a stale name leads: a healthy Pod of another release."""


class Killed(BaseException):
    """kill -9 in the middle of synchronous code."""


@types.coroutine
def pause():
    yield


@dataclass
class Cluster:
    members: dict[int, Peer]
    leader_id: int = 0

    @property
    def voters(self):
        return {key for key, peer in self.members.items() if not peer.is_learner}


@dataclass
class Pod:
    ordinal: int
    volume: dict[str, Ids] = field(default_factory=dict)
    supervisor: supervisor.Supervisor | None = None
    coroutine: types.CoroutineType | None = None
    is_leaving: bool = False
    process: Process | None = None
    is_old_copy: bool = False
    """Its data is from when its member was the only voter."""
    side: int = 0
    has_api: bool = True
    log: list[str] = field(default_factory=list)

    @property
    def running(self) -> Ids | None:
        return self.process.ids if self.process and self.process.returncode is None else None


@dataclass
class Process:
    ids: Ids
    returncode: int | None = None

    def terminate(self):
        self.returncode = -15

    async def wait(self):
        await pause()
        return self.returncode


class World:
    def __init__(self, seed: int, replicas: int, patch: pytest.MonkeyPatch) -> None:
        self.random, self.replicas = random.Random(seed), replicas
        self.pods = [Pod(ordinal) for ordinal in PODS]
        self.clusters: dict[int, Cluster] = {}
        self.used: list[int] = []
        """The clusters that a member has started in, in order."""
        self.clusters_allowed = 1
        self.record: dict | None = None
        self.late_writes: list[tuple[str, dict]] = []
        self.dns: dict[int, int] = {}
        self.fault_rate = 0.0
        self._numbers = itertools.count(1)
        self._given_ids: set[int] = set()
        self._pod = self.pods[0]
        self._install(patch)

    def _install(self, patch):
        async def to_thread(function, *args):
            await pause()
            return function(*args)

        async def gather(*calls, return_exceptions):
            results = []
            try:
                for call in calls:
                    try:
                        results.append(await call)
                    except RequestTimeoutError as error:
                        results.append(error)
            finally:
                for call in calls:
                    call.close()
            return results

        loop = SimpleNamespace(
            to_thread=to_thread,
            gather=gather,
            sleep=lambda _: pause(),
            timeout=lambda _: Client(self),  # any asynchronous context manager
            create_subprocess_exec=self._spawn,
        )
        for module in (supervisor, release):
            patch.setattr(module, "asyncio", loop)
        patch.setattr(supervisor, "shutil", SimpleNamespace(rmtree=self._delete))
        patch.setattr(supervisor, "Survivor", SimpleNamespace(read=self._read_data))
        patch.setattr(release, "fetch_cluster_status", lambda client: client.view())
        patch.setattr(release, "remove_member", lambda client, key: client.remove(key))
        patch.setattr(kubernetes, "namespace", lambda: "default")
        patch.setattr(kubernetes, "request", self._get)
        patch.setattr(kubernetes, "write", self._write)
        patch.setattr(volume, "read_ids", lambda path: self._pod.volume.get(path.name))
        patch.setattr(volume, "create", self._create)
        patch.setattr(volume, "move", self._move)

    def is_faulty(self) -> bool:
        return self.random.random() < self.fault_rate

    # The kubelet.

    def step(self) -> None:
        pod = self._pod = self.random.choice(self.pods)
        if pod.coroutine is None:
            if pod.ordinal >= self.replicas:
                return
            pod.supervisor = supervisor.Supervisor(
                RELEASE, pod.ordinal, Path("/data"), (), pod.log.append
            )
            pod.coroutine = pod.supervisor.take_steps(Client(self), lambda: True)
        elif pod.ordinal >= self.replicas:
            self.terminate(pod)
        try:
            pod.coroutine.send(None)
        except (StopIteration, Killed):
            self.kill(pod)
        except OperationError:
            assert pod.process.returncode == 1
            self.kill(pod)
        with_quorum = {one.running.cluster_id for one in self.pods if self.quorum_of(one)}
        assert len(with_quorum) <= 1, "two clusters accept writes"

    def terminate(self, pod: Pod) -> None:
        if pod.coroutine and not pod.is_leaving:
            pod.coroutine.close()
            pod.coroutine, pod.is_leaving = pod.supervisor.leave(Client(self)), True

    def kill(self, pod: Pod) -> None:
        if pod.coroutine:
            pod.coroutine.close()
        pod.coroutine, pod.process, pod.is_leaving = None, None, False

    async def _spawn(self, program, *flags):
        pod = self._pod
        await pause()
        if program == "kvorum":
            values = dict(flag.split("=", 1) for flag in flags if "=" in flag)
            name, url = values["--initial-cluster"].split("=")
            first = bootstrap({name: (url,)}, values["--initial-cluster-token"])
            assert not pod.running
            self._create(Path("staged"), Ids(first.cluster_id, first.members[0].id), first)
            return Process(pod.volume["staged"], 0)
        assert not pod.running
        assert not pod.is_old_copy, "an old copy is a second cluster"
        pod.process = Process(ids := pod.volume["data"])
        if ids.cluster_id not in self.used:
            self.used.append(ids.cluster_id)
            assert len(self.used) <= self.clusters_allowed, "a new cluster that nobody asked for"
        return pod.process

    # The volumes.

    def _may_die(self):
        if self.is_faulty():
            raise Killed

    def _read_data(self, *_):
        ids = self._pod.volume["data"]
        voters = {ids.member_id} if self._pod.is_old_copy else self.clusters[ids.cluster_id].voters
        return SimpleNamespace(voters=voters)

    def _delete(self, path, ignore_errors):
        self._may_die()
        self._pod.volume.pop(path.name, None)

    def _create(self, path, ids, first=None):
        self._may_die()
        if first:
            peer = Peer(self._pod.ordinal, is_learner=False)
            self.clusters.setdefault(ids.cluster_id, Cluster({ids.member_id: peer}))
        else:
            assert ids.member_id not in self._given_ids, "a member ID is used again"
            self._given_ids.add(ids.member_id)
        assert path.name not in self._pod.volume
        self._pod.volume[path.name] = ids
        self._may_die()

    def _move(self, source, target):
        self._may_die()
        if (ids := self._pod.volume.pop(source.name, None)) is None:
            return
        assert not self._pod.running
        if target.name == "previous" and self.has_quorum_of_volumes(ids.cluster_id, also=ids):
            assert ids.member_id not in self.clusters[ids.cluster_id].members, "data was dropped"
        self._pod.volume[target.name] = ids
        self._may_die()

    def has_quorum_of_volumes(self, cluster_id: int, also: Ids | None = None) -> bool:
        held = [also, *(pod.volume.get(name) for pod in self.pods for name in ("data", "staged"))]
        voters = self.clusters[cluster_id].voters
        return 2 * len(voters & {ids.member_id for ids in held if ids}) > len(voters)

    # The API server.

    def _get(self, method, path, group=""):
        if not self._pod.has_api:
            raise OperationError("no API")
        return {"spec": {"replicas": self.replicas}} if group else self.record or {}

    def _write(self, kind, name, version, data):
        if not self._pod.has_api or self.is_faulty():
            self.late_writes.append((version, data))
            raise OperationError("timed out")
        if not self.compare_and_set(version, data):
            raise OperationError("conflict")

    def compare_and_set(self, version: str, data: dict, **annotations: str) -> bool:
        old = self.record["metadata"] if self.record else {"uid": next(self._numbers)}
        if version != old.get("resourceVersion", ""):
            return False
        metadata = {"uid": old["uid"], "resourceVersion": str(next(self._numbers))}
        self.record = {"metadata": metadata | {"annotations": annotations}, "data": data}
        return True

    @property
    def recorded_id(self) -> int:
        return int(self.record["data"]["cluster-id"], 16) if self.record else 0

    # Raft.

    def quorum_of(self, pod: Pod) -> set[int]:
        """Return the connected voters, if the Pod's member is one of a majority."""
        if not (ids := pod.running):
            return set()
        cluster = self.clusters[ids.cluster_id]
        near = {one.running.member_id for one in self.pods if one.running and one.side == pod.side}
        voters = near & cluster.voters
        return (
            voters if ids.member_id in voters and 2 * len(voters) > len(cluster.voters) else set()
        )

    def new_member_id(self) -> int:
        return next(self._numbers)


class Client:
    """The part of `kvorum.client.Client` that a supervisor uses."""

    def __init__(self, world: World, endpoint: str = "") -> None:
        self._world, self._pod, self._endpoint = world, world._pod, endpoint
        self.cluster = self.maintenance = self.transport = self

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        pass

    def at(self, endpoint):
        return Client(self._world, endpoint)

    def use_endpoints(self, endpoints):
        (self._endpoint,) = endpoints

    async def _reach(self, url) -> tuple[Ids, Cluster, set[int]]:
        await pause()
        world, named = self._world, int(url.partition("-")[2][0])
        if (ordinal := world.dns.get(named, named)) == FOREIGN:
            found = Ids(1, 10**9), Cluster({10**9: Peer(-1, False)}, 10**9), {10**9}
        else:
            pod = world.pods[ordinal] if ordinal in PODS else None
            if not (pod and pod.side == self._pod.side and (voters := world.quorum_of(pod))):
                raise RequestTimeoutError
            found = pod.running, (cluster := world.clusters[pod.running.cluster_id]), voters
            if cluster.leader_id not in voters:
                cluster.leader_id = world.random.choice(sorted(voters))
        if isinstance(url, MemberUrl) and url.member_id != found[0].member_id:
            raise RequestTimeoutError
        return found

    async def _change(self) -> Cluster:
        ids, cluster, _ = await self._reach(self._endpoint)
        assert ids.cluster_id in self._world.clusters, "another release's cluster is changed"
        return cluster

    async def _respond(self):
        await pause()
        if self._world.is_faulty():
            raise RequestTimeoutError

    async def unary(self, method, request, *, endpoint, timeout_s):
        assert request.linearizable
        ids, cluster, _ = await self._reach(endpoint)
        members = [
            Member(ID=key, peerURLs=[RELEASE.peer_url.format(one.ordinal)], isLearner=one[1])
            for key, one in cluster.members.items()
        ]
        header = ResponseHeader(cluster_id=ids.cluster_id, member_id=ids.member_id)
        return MemberListResponse(header=header, members=members)

    async def status(self):
        return StatusResponse(leader=(await self._reach(self._endpoint))[1].leader_id)

    async def alarms(self):
        return SimpleNamespace(alarms=[])

    async def view(self):
        ids, cluster, voters = await self._reach(self._endpoint)
        status = StatusResponse(leader=cluster.leader_id)
        members = tuple(
            MemberView(
                key,
                f"db-{one.ordinal}",
                (RELEASE.peer_url.format(one.ordinal),),
                (),
                one.is_learner,
                status=status if key in voters else None,
            )
            for key, one in cluster.members.items()
        )
        return ClusterView(ids.cluster_id, members, cluster.leader_id, 0)

    async def move_leader(self, member_id, endpoint):
        (await self._change()).leader_id = member_id

    async def member_add(self, urls, *, learner):
        cluster, peer = await self._change(), Peer(self._pod.ordinal, learner)
        if any(one.ordinal == peer.ordinal for one in cluster.members.values()):
            raise PeerUrlExistsError
        cluster.members[member_id := self._world.new_member_id()] = peer
        await self._respond()
        return SimpleNamespace(member=Member(ID=member_id))

    async def member_promote(self, member_id):
        cluster, running = await self._change(), self._pod.running
        if member_id not in cluster.members or not running:
            raise LearnerNotReadyError
        cluster.members[member_id] = cluster.members[member_id]._replace(is_learner=False)
        await self._respond()

    async def remove(self, member_id):
        cluster = await self._change()
        cluster.members.pop(member_id, None)
        assert cluster.voters, "the last voter was removed"
        for pod in self._world.pods:  # a member that is not told goes on running
            if pod.running and pod.running.member_id == member_id and not self._world.is_faulty():
                pod.process.returncode = 0
        await self._respond()
