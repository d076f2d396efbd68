"""The first process of a member's Pod: looks, takes the step that `decide` returns, and repeats."""

import asyncio
import os
import signal
from collections.abc import Callable
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from kvorum.errors import KvorumError
from kvorum.files.presence import path_exists
from kvorum.network.resolving import resolve
from kvorum.ops.members.execute import CHANGE_S_MAX
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.pod import volume
from kvorum.ops.pod.decision import HALTS, Action, current_record, decide, is_surplus
from kvorum.ops.pod.facts import Facts, Ids, Record
from kvorum.ops.pod.messages import PodLog
from kvorum.ops.pod.new_cluster import stage_cluster
from kvorum.ops.pod.observer import Observer
from kvorum.ops.pod.quorum import Quorum, QuorumFinder
from kvorum.ops.pod.settings import PodSettings
from kvorum.ops.status.invocation import Invocation

BUSY_S: Final = 0.5
IDLE_S: Final = 5.0
"""The pause after a step: the longer one if nothing is about to change."""
_IDLE: Final = HALTS | {Action.SERVE, Action.WAIT_LOGIN}
_STOPS_MEMBER: Final = HALTS | {Action.SET_ASIDE, Action.ADOPT, Action.RECOVER}


class Supervisor:
    """Runs `etcd`, which the environment configures. `invocation` supplies the credentials."""

    def __init__(self, pod: PodSettings, invocation: Invocation) -> None:
        self._pod = pod
        self._log = PodLog(pod, invocation.report_progress)
        self._finder = QuorumFinder(pod.release, invocation, pod.read_root_password)
        self._observer = Observer(pod, self._finder, self._log.write)
        self._member: asyncio.subprocess.Process | None = None
        self._replicas: int | None = None
        """The last that was read."""

    async def run(self) -> None:
        """Supervise until SIGTERM. Raises OperationError if the member fails."""
        async with aclosing(self._finder):
            steps: asyncio.Task[None]
            steps = asyncio.create_task(self.take_steps(lambda: not steps.cancelling()))
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, steps.cancel)
            with suppress(asyncio.CancelledError):
                await steps
            await self.leave()

    async def leave(self) -> None:
        """Stop the member. Scaling down deletes Pods together: each votes until it is removed."""
        self._replicas = await self._observer.read_replicas()
        await self.take_steps(
            lambda: self._is_running() and is_surplus(self._pod.ordinal, self._replicas)
        )
        await self._stop_member()

    async def take_steps(self, goes_on: Callable[[], bool]) -> None:
        while goes_on():
            if self._member and self._member.returncode:  # a removed member exits with 0
                self._log.write("etcd has failed: the lines before this one say why")
                raise OperationError(f"etcd has exited with code {self._member.returncode}")
            self._log.begin_step()
            action = None
            try:
                action = await self._take_step()
            except (KvorumError, OSError) as error:
                self._log.write(f"will try again: {str(error) or 'the step has timed out'}")
            await asyncio.sleep(IDLE_S if action in _IDLE else BUSY_S)

    async def _take_step(self) -> Action:
        facts, quorum = await self._observer.look(is_running=self._is_running())
        self._replicas = facts.replicas or self._replicas
        action = decide(facts)
        await self._log.announce(action, facts)
        await self._change_pod(action)
        if facts.record and (record := await self._prepare_record(action, facts, facts.record)):
            await asyncio.to_thread(self._pod.release.write_record, record)
        if quorum:
            async with asyncio.timeout(CHANGE_S_MAX):
                await self._change_members(action, facts, quorum)
        return action

    async def _change_pod(self, action: Action) -> None:
        directories = self._pod.directories
        if action in _STOPS_MEMBER:
            await self._stop_member()
        match action:
            case Action.START:
                await self._start_member()
            case Action.SET_ASIDE:
                volume.move(directories.data, directories.previous)
            case Action.ADOPT:
                volume.move(directories.data, directories.previous)
                volume.move(directories.staged, directories.data)
            case Action.REMOVE_OLD | Action.JOIN:  # or they would undo each other without end
                volume.check_writable(directories.scratch)

    async def _prepare_record(self, action: Action, facts: Facts, record: Record) -> Record | None:
        """Return the ConfigMap to write, if any. A new cluster's directory is made first."""
        pod = self._pod
        match action:
            case Action.REPORT_EMPTY:
                return record._replace(empty=record.empty | {pod.ordinal})
            case Action.REPORT_DATA:
                return record._replace(empty=record.empty - {pod.ordinal})
            case Action.RECORD:
                return current_record(facts)
            case Action.BOOTSTRAP:
                if facts.replicas != 1:
                    await self._check_resolves(pod.ordinal, pod.peer_url)
                ids = await stage_cluster(pod, record.version, pod.restore_command)
                if await asyncio.to_thread(pod.has_old_values):  # a restore can take long
                    return None
                return Record(record.version, ids.cluster_id, record.replaced)
            case Action.RECOVER if facts.data:
                ids = await stage_cluster(pod, record.version, pod.recover_command)
                replaced = record.replaced | {facts.data.cluster_id}
                return Record(record.version, ids.cluster_id, replaced)
        return None

    async def _change_members(self, action: Action, facts: Facts, quorum: Quorum) -> None:
        cluster = quorum.client.cluster
        match action:
            case Action.REMOVE_OLD if facts.predecessor_id:
                await quorum.remove(facts.predecessor_id)
            case Action.JOIN if facts.record:
                await self._check_stale_urls(quorum)
                added = await cluster.member_add([facts.peer_url], learner=True)
                ids = Ids(facts.record.cluster_id, added.member.ID)
                volume.create(self._pod.directories.data, ids)
            case Action.CORRECT_URL if facts.data:
                await cluster.member_update(facts.data.member_id, [facts.peer_url])
            case Action.PROMOTE if facts.data:
                await cluster.member_promote(facts.data.member_id)
            case Action.SHRINK:
                await quorum.shrink(facts.replicas)

    async def _check_stale_urls(self, quorum: Quorum) -> None:
        """Raise if a voter has a dead URL, which a new learner would keep even once corrected."""
        for member in quorum.members.values():
            is_stale = self._pod.release.peer_url.format(member.ordinal) not in member.peer_urls
            if is_stale and member.ordinal >= 0 and not member.is_learner:  # a Pod of this release
                await self._check_resolves(member.ordinal, member.peer_urls[0])

    async def _check_resolves(self, ordinal: int, url: str) -> None:
        try:
            await asyncio.to_thread(resolve, urlsplit(url).hostname or "", 0)  # any port
        except OSError:
            raise OperationError(
                f"the peer URL {url} does not resolve. If its domain is wrong, the Pod "
                f"{self._pod.release.pod_name(ordinal)} must restart with the right clusterDomain"
            ) from None

    def _is_running(self) -> bool:
        return self._member is not None and self._member.returncode is None

    async def _start_member(self) -> None:
        for path in self._pod.crl_variables.values():
            if not path_exists(Path(path)):  # in an upgrade, the Job runs at the same time
                raise OperationError(f"{path} is missing: the certificate Job has yet to write it")
        # The member has no use for the client's settings, which may include the root password.
        names = [name for name in os.environ if not name.startswith("ETCDCTL_")]
        variables = {name: os.environ[name] for name in names} | dict(self._pod.crl_variables)
        self._member = await asyncio.create_subprocess_exec("etcd", env=variables)

    async def _stop_member(self) -> None:
        member, self._member = self._member, None
        if member and member.returncode is None:
            member.terminate()  # a leader first transfers the leadership
            await member.wait()
