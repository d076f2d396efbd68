"""A StatefulSet in memory. The supervisors are the real ones; everything around them is a model.

Each `await` in a supervisor hands control to `World.step`, so Pods interleave at every request, act
on facts that have become stale, and can be killed between any two effects. Raft is reduced to its
contract: a change takes effect at once if a majority of the voters run and can reach each other.
"""

import itertools
import random
import types
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvorum.client import DeadlineExceededError
from kvorum.client.calls.endpoint import MemberUrl
from kvorum.cluster.bootstrap import bootstrap
from kvorum.cluster.member import Member as StoredMember
from kvorum.datadir.raft_state import RaftState
from kvorum.errors import (
    AuthFailedError,
    LearnerNotReadyError,
    PeerUrlExistsError,
    RequestTimeoutError,
)
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.pod import kubernetes, messages, new_cluster, observer, quorum, supervisor, volume
from kvorum.ops.pod.facts import Ids, Peer
from kvorum.ops.pod.release import VALUES_HASH, Release
from kvorum.ops.pod.settings import PodSettings
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.proto.rpc_pb2 import Member, MemberListResponse, ResponseHeader, StatusResponse

PODS = range(5)
FOREIGN = -1
"""Where a stale name leads: a healthy Pod of another release."""


def release_in(namespace: str) -> Release:
    url = f"https://db-{{}}.db-headless.{namespace}.svc.cluster.local"
    return Release("db", namespace, f"{url}:2380", f"{url}:2379")


def peer_at(ordinal: int, *, is_learner: bool = False) -> Peer:
    return Peer(ordinal, is_learner, (release_in("prod").peer_url.format(ordinal),))


class Killed(BaseException):
    """kill -9 in the middle of synchronous code."""


@types.coroutine
def pause():
    yield


@dataclass
class Cluster:
    members: dict[int, Peer]
    leader_id: int = 0
    removed: set[int] = field(default_factory=set)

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
    namespace: str = "prod"
    """In another one, the Pod is a copy, and every name that it looks up leads to the original."""
    record: dict | None = None
    """A copy's own."""
    values: str = ""
    values_read: str = ""
    is_writable: bool = True
    knows_password: bool = True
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

    async def communicate(self):
        await pause()
        return None, None


class World:
    def __init__(self, seed: int, replicas: int, patch: pytest.MonkeyPatch) -> None:
        self.random, self.replicas = random.Random(seed), replicas
        self.pods = [Pod(ordinal) for ordinal in PODS]
        self.copies: list[Pod] = []
        self.values, self.now_s = "first", 0.0
        self.has_voted: set[int] = set()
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

        async def first_found(calls):
            for call in calls:
                if found := await call:
                    return found
            return None

        def resolve(host, port):
            if not host.endswith(".cluster.local"):
                raise OSError

        patch.setattr(supervisor, "resolve", resolve)
        loop = SimpleNamespace(
            to_thread=to_thread,
            sleep=lambda _: pause(),
            timeout=lambda _: Client(self),  # any asynchronous context manager
            create_subprocess_exec=self._spawn,
        )
        for module in (supervisor, observer, messages, new_cluster):
            patch.setattr(module, "asyncio", loop)
        for module in (observer, messages):
            patch.setattr(module, "read_raft_state", self._read_data)
        patch.setattr(messages, "monotonic_s", lambda: self.now_s)
        database = SimpleNamespace(read_revision=lambda _: 1, bump_revision_to=lambda *_: None)
        patch.setattr(new_cluster, "amend", database)
        patch.setattr(new_cluster, "_restore_empty_database", self._create_first)
        patch.setattr(quorum, "_first_found", first_found)
        patch.setattr(quorum, "fetch_cluster_status", lambda client: client.view())
        patch.setattr(quorum, "remove_member", lambda client, key: client.remove(key))
        patch.setattr(kubernetes, "read", self._get)
        patch.setattr(kubernetes, "write", self._write)
        patch.setattr(volume, "read_ids", lambda path: self._pod.volume.get(path.name))
        patch.setattr(volume, "check_writable", self._check_writable)
        patch.setattr(volume, "create", self._create)
        patch.setattr(volume, "move", self._move)

    def is_faulty(self) -> bool:
        return self.random.random() < self.fault_rate

    # The kubelet.

    def copy_pod(self, pod: Pod, *, with_volume: bool) -> None:
        for old in self.copies:
            self.kill(old)
        content = dict(pod.volume) if with_volume else {}
        record = {**self.record, "metadata": {"uid": 0, "resourceVersion": 0}}
        self.copies = [Pod(pod.ordinal, content, namespace="drill", record=record)]

    def step(self) -> None:
        pod = self._pod = self.random.choice(self.pods + self.copies)
        if pod.coroutine is None:
            if pod.ordinal >= self.replicas:
                return
            pod.values = self.values
            settings = PodSettings(
                release=release_in(pod.namespace),
                ordinal=pod.ordinal,
                directories=volume.Directories(Path("/data")),
                recover_command=["recover"],
                restore_command=["restore"],
                values_hash=pod.values,
            )
            pod.supervisor = supervisor.Supervisor(settings, Client(self))
            pod.coroutine = pod.supervisor.take_steps(lambda: True)
        elif pod.ordinal >= self.replicas:
            self.terminate(pod)
        try:
            pod.coroutine.send(None)
        except StopIteration, Killed:
            self.kill(pod)
        except OperationError:
            assert pod.process.returncode == 1
            self.kill(pod)
        if len(self.used) < 2:
            return
        with_quorum = {one.running.cluster_id for one in self.pods if self.quorum_of(one)}
        assert len(with_quorum) <= 1, "two clusters accept writes"

    def terminate(self, pod: Pod) -> None:
        if pod.coroutine and not pod.is_leaving:
            pod.coroutine.close()
            pod.coroutine, pod.is_leaving = pod.supervisor.leave(), True

    def kill(self, pod: Pod) -> None:
        if pod.coroutine:
            pod.coroutine.close()
        pod.coroutine, pod.process, pod.is_leaving = None, None, False

    async def _spawn(self, program, *flags, env, stdout=None):
        pod = self._pod
        await pause()
        if program != "etcd":
            assert program == "restore" or pod.volume["data"].member_id in self.has_voted
            assert program == "recover" or pod.values == pod.values_read, "outdated values"
            values = dict(flag.split("=", 1) for flag in flags if "=" in flag)
            name, url = values["--initial-cluster"].split("=")
            first = bootstrap({name: (url,)}, values["--initial-cluster-token"])
            assert not pod.running
            ids = Ids(first.cluster_id, first.members[0].id)
            self._create(Path(values["--data-dir"]), ids, first)
            return Process(ids, 0)
        assert pod.namespace == "prod", "copied data dials the original"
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
        cluster = self.clusters[ids.cluster_id]
        if self._pod.is_old_copy:
            cluster = Cluster({ids.member_id: peer_at(0)}, removed={0})
        members = [
            StoredMember(id=key, peer_urls=one.peer_urls, is_learner=one.is_learner)
            for key, one in cluster.members.items()
        ]
        return RaftState(members, cluster.removed, 2, 9)

    def _check_writable(self, path):
        self._may_die()
        if not self._pod.is_writable:
            raise PermissionError
        self._pod.volume.pop(path.name, None)

    def _create_first(self, pod, token):
        first = bootstrap({pod.name: (pod.peer_url,)}, token)
        self._create(pod.directories.scratch, Ids(first.cluster_id, first.members[0].id), first)

    def _create(self, path, ids, first=None):
        self._may_die()
        if first:
            peer = peer_at(self._pod.ordinal)
            self.has_voted.add(ids.member_id)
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
        is_dropped = target.name == "previous" and not self._pod.record
        if is_dropped and self.has_quorum_of_volumes(ids.cluster_id, also=ids):
            assert ids.member_id not in self.clusters[ids.cluster_id].members, "data was dropped"
        self._pod.volume[target.name] = ids
        self._may_die()

    def has_quorum_of_volumes(self, cluster_id: int, also: Ids | None = None) -> bool:
        held = [also, *(pod.volume.get(name) for pod in self.pods for name in ("data", "staged"))]
        voters = self.clusters[cluster_id].voters
        return 2 * len(voters & {ids.member_id for ids in held if ids}) > len(voters)

    # The API server.

    def _get(self, path, group=""):
        if not self._pod.has_api:
            raise OperationError("no API")
        if not group:
            return self._pod.record or self.record or {}
        self._pod.values_read = self.values
        container = {"env": [{"name": VALUES_HASH, "value": self.values}]}
        template = {"spec": {"containers": [container]}}
        return {"spec": {"replicas": self.replicas, "template": template}}

    def _write(self, kind, name, version, data, dropped):
        assert not self._pod.record
        kept = self.record["metadata"]["annotations"] if self.record and not dropped else {}
        if not self._pod.has_api or self.is_faulty():
            self.late_writes.append((version, data))
            raise OperationError("timed out")
        if not self.compare_and_set(version, data, **kept):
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

    def remove(self, cluster: Cluster, member_id: int) -> None:
        cluster.members.pop(member_id, None)
        cluster.removed.add(member_id)
        assert cluster.voters, "the last voter was removed"
        for pod in self.pods:  # a member that is not told goes on running
            if pod.running and pod.running.member_id == member_id and not self.is_faulty():
                pod.process.returncode = 0

    def new_member_id(self) -> int:
        return next(self._numbers)


class Client:
    """The part of `Client` and `Invocation` that a supervisor uses."""

    def __init__(self, world: World, endpoint: str = "") -> None:
        self._world, self._pod, self._endpoint = world, world._pod, endpoint
        self.cluster = self.maintenance = self.transport = self.client = self
        self.report_progress = self._pod.log.append

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        pass

    close = __aexit__

    def at(self, endpoint):
        return Client(self._world, endpoint)

    def use_endpoints(self, endpoints):
        (self._endpoint,) = endpoints

    async def _reach(self, url) -> tuple[Ids, Cluster, set[int]]:
        await pause()
        world, named = self._world, int(url.partition("-")[2][0])
        if (ordinal := world.dns.get(named, named)) == FOREIGN:
            found = (
                Ids(1, 10**9),
                Cluster({10**9: Peer(-1, False, ("http://other:2380",))}, 10**9),
                {10**9},
            )
        else:
            pod = world.pods[ordinal] if ordinal in PODS else None
            if not (pod and pod.side == self._pod.side and (voters := world.quorum_of(pod))):
                raise DeadlineExceededError(url)
            if not self._pod.knows_password:
                raise AuthFailedError
            found = pod.running, (cluster := world.clusters[pod.running.cluster_id]), voters
            if cluster.leader_id not in voters:
                cluster.leader_id = world.random.choice(sorted(voters))
        if isinstance(url, MemberUrl) and url.member_id != found[0].member_id:
            raise RequestTimeoutError
        return found

    async def _change(self) -> Cluster:
        ids, cluster, _ = await self._reach(self._endpoint)
        assert ids.cluster_id in self._world.clusters, "another release's cluster is changed"
        assert self._pod.namespace == "prod", "a copy changes the original"
        return cluster

    async def _respond(self):
        await pause()
        if self._world.is_faulty():
            raise RequestTimeoutError

    async def unary(self, method, request, *, endpoint, **timeouts):
        ids, cluster, _ = await self._reach(endpoint)
        assert request.linearizable
        members = [
            Member(ID=key, peerURLs=one.peer_urls, isLearner=one.is_learner)
            for key, one in cluster.members.items()
        ]
        header = ResponseHeader(cluster_id=ids.cluster_id, member_id=ids.member_id)
        return MemberListResponse(header=header, members=members)

    async def http_get(self, url, path):
        ids, cluster, voters = await self._reach(url)
        line = b'etcd_network_active_peers{Local="%x",Remote="%x"} %d\n'
        return b"".join(line % (ids.member_id, key, key in voters) for key in cluster.members)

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
                one.peer_urls,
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
        cluster, peer = await self._change(), Peer(self._pod.ordinal, learner, tuple(urls))
        if any(one.peer_urls == peer.peer_urls for one in cluster.members.values()):
            raise PeerUrlExistsError
        cluster.members[member_id := self._world.new_member_id()] = peer
        await self._respond()
        return SimpleNamespace(member=Member(ID=member_id))

    async def member_promote(self, member_id):
        cluster, running = await self._change(), self._pod.running
        if member_id not in cluster.members or not running:
            raise LearnerNotReadyError
        cluster.members[member_id] = cluster.members[member_id]._replace(is_learner=False)
        self._world.has_voted.add(member_id)
        await self._respond()

    async def member_update(self, member_id, urls):
        members = (await self._change()).members
        if member_id in members:
            members[member_id] = members[member_id]._replace(peer_urls=tuple(urls))
        await self._respond()

    async def remove(self, member_id):
        self._world.remove(await self._change(), member_id)
        await self._respond()
