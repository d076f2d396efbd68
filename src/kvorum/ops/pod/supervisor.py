"""The first process of a member's Pod: looks, takes the step that `decide` returns, and repeats."""

import asyncio
import shutil
import signal
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from kvorum.client import Client
from kvorum.cluster.bootstrap import bootstrap
from kvorum.errors import KvorumError
from kvorum.ops.checks import Checks
from kvorum.ops.errors import OperationError, ProgressCallback
from kvorum.ops.members.execute import CHANGE_S_MAX
from kvorum.ops.pod import kubernetes, volume
from kvorum.ops.pod.decision import Action, Facts, Peer, Record, decide, is_surplus
from kvorum.ops.pod.release import Release, remove_with_alarms
from kvorum.ops.recovery.restore import BUMP_REVISION
from kvorum.ops.recovery.survivor import Survivor

BUSY_S, IDLE_S = 0.5, 5.0  # the pause after a step; the longer one while the member just serves
REPLICAS_MAX = 7  # as in the chart's values.schema.json
T = TypeVar("T")


@dataclass
class Supervisor:
    """Runs `etcd`, which the environment configures. `restore` creates a new cluster's data."""

    release: Release
    ordinal: int
    data_dir: Path
    restore: Sequence[str]
    report: ProgressCallback
    _member: asyncio.subprocess.Process | None = None
    _replicas: int | None = None  # the last that was read
    _lines: tuple[str, ...] = ()
    _earlier_lines: tuple[str, ...] = ()

    async def run(self, client: Client) -> None:
        """Supervise until SIGTERM. Raises OperationError if the member fails."""
        steps: asyncio.Task[None]
        steps = asyncio.create_task(self.take_steps(client, lambda: not steps.cancelling()))
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, steps.cancel)
        with suppress(asyncio.CancelledError):
            await steps
        await self.leave(client)

    async def leave(self, client: Client) -> None:
        """Stop the member. Scaling down deletes Pods together: each votes until it is removed."""
        self._replicas = await self._ask(self.release.read_replicas)
        await self.take_steps(
            client, lambda: self._is_running() and is_surplus(self.ordinal, self._replicas)
        )
        await self._stop_member()

    def _is_running(self) -> bool:
        return self._member is not None and self._member.returncode is None

    async def take_steps(self, template: Client, goes_on: Callable[[], bool]) -> None:
        origin = "from `restore` in the chart's values" if self.restore else "without data"
        names = {"record": f"{self.release.name}-cluster", "origin": origin}
        names["kubectl"] = f"kubectl --namespace={kubernetes.namespace()}"
        while goes_on():
            if self._member and self._member.returncode:  # a removed member exits with 0
                self._log("etcd has failed. If its data is at fault, delete this Pod and its claim")
                raise OperationError(f"etcd has exited with code {self._member.returncode}")
            action, self._earlier_lines, self._lines = None, self._lines, ()
            try:
                async with template.at(self.release.client_url.format(self.ordinal)) as client:
                    action = decide(facts := await self._look(client))
                    self._log(action.value.format(**names))
                    await self._change_volume(action, facts)
                    async with asyncio.timeout(CHANGE_S_MAX):
                        await self._change_cluster(action, facts, client)
            except (KvorumError, OSError) as error:
                self._log(f"will try again: {str(error) or 'the step has timed out'}")
            await asyncio.sleep(IDLE_S if action is Action.SERVE else BUSY_S)

    def _log(self, line: str) -> None:
        """Log a line, unless this step so far repeats the one before."""
        self._lines += (line,)
        if self._lines != self._earlier_lines[: len(self._lines)]:
            self.report(f"kvorum pod: {line}")

    async def _ask(self, read: Callable[[], T]) -> T | None:
        try:
            return await asyncio.to_thread(read)
        except KvorumError as error:
            self._log(str(error))
            return None

    async def _look(self, client: Client) -> Facts:
        data, staged = map(volume.read_ids, (self.data_dir, self.data_dir.with_name("staged")))
        record, leads = await self._ask(self.release.read_record), False
        cluster_id = known.cluster_id if (known := data or record) else 0
        found: dict[int, Peer] | str = ""
        if data and self._is_running():
            found = await self.release.find_members(client, cluster_id, [self.ordinal])
            if not isinstance(found, str):
                leads = (await client.maintenance.status()).leader == data.member_id
        if cluster_id and isinstance(found, str):
            others = [ordinal for ordinal in range(REPLICAS_MAX) if ordinal != self.ordinal]
            found = await self.release.find_members(client, cluster_id, others)
            if isinstance(found, str):
                self._log(f"no Pod answers with a quorum; for example {found}")
        members = None if isinstance(found, str) else found
        # After the members, or one that a scale-up has just added would seem surplus.
        replicas = await self._ask(self.release.read_replicas) if record else None
        self._replicas, runs = replicas or self._replicas, self._is_running()
        sources = [one for one in range(replicas or REPLICAS_MAX) if data or one != self.ordinal]
        if record and record.recover_from not in {None, *sources}:
            self._log("ignoring recover-from: it must be the name of a Pod that has its data")
        voters = {key for key, one in (members or {}).items() if not one.is_learner}
        if data and not runs:
            with suppress(KvorumError, OSError):  # it is new, or `etcd` will report the damage
                voters = Survivor.read(self.data_dir, None, Checks(lambda _: None)).voters
        return Facts(self.ordinal, data, staged, record, replicas, members, voters, runs, leads)

    async def _change_volume(self, action: Action, facts: Facts) -> None:
        record = facts.record or Record()
        if action in {Action.HALT, Action.SET_ASIDE, Action.ADOPT, Action.RECOVER}:
            await self._stop_member()
        if action in {Action.SET_ASIDE, Action.ADOPT}:
            volume.move(self.data_dir, self.data_dir.with_name("previous"))
        if action is Action.ADOPT:
            volume.move(self.data_dir.with_name("staged"), self.data_dir)
        elif action is Action.BOOTSTRAP:
            await self._create_cluster(facts, record, self.restore)
        elif action is Action.RECOVER and facts.data:
            record = record._replace(replaced=record.replaced | {facts.data.cluster_id})
            command = ["kvorum", "restore", f"--from-data-dir={self.data_dir}"]
            await self._create_cluster(facts, record, command)

    async def _change_cluster(self, action: Action, facts: Facts, client: Client) -> None:
        record, ids = facts.record or Record(), facts.data or volume.Ids(0, 0)
        match action:
            case Action.START if not (self._member and self._member.returncode):
                self._member = await asyncio.create_subprocess_exec("etcd")
            case Action.REPORT_EMPTY:
                reported = record._replace(empty=record.empty | {self.ordinal})
                await self.release.write_record(reported)
            case Action.RECORD:
                current = Record(record.version, ids.cluster_id, record.replaced)
                await self.release.write_record(current._replace(has_peers=facts.has_peers))
            case Action.REMOVE_OLD:
                by_ordinal = {one.ordinal: key for key, one in (facts.members or {}).items()}
                await remove_with_alarms(client, by_ordinal[self.ordinal])
            case Action.JOIN:
                peer_url = self.release.peer_url.format(self.ordinal)
                added = await client.cluster.member_add([peer_url], learner=True)
                volume.create(self.data_dir, volume.Ids(record.cluster_id, added.member.ID))
            case Action.PROMOTE:
                await client.cluster.member_promote(ids.member_id)
            case Action.SHRINK:
                await self.release.shrink(client, facts.replicas)

    async def _create_cluster(self, facts: Facts, record: Record, restore: Sequence[str]) -> None:
        """Stage a cluster of one member, and record it."""
        name, staged = f"{self.release.name}-{self.ordinal}", self.data_dir.with_name("staged")
        url, token = self.release.peer_url.format(self.ordinal), record.version
        # A write that has timed out may still land, so the next attempt must get the same ID.
        cluster = bootstrap({name: (url,)}, token)
        if facts.staged != (ids := volume.Ids(cluster.cluster_id, cluster.members[0].id)):
            shutil.rmtree(staged, ignore_errors=True)
            flags = [f"--data-dir={staged}", f"--name={name}", f"--initial-cluster={name}={url}"]
            flags += [f"--initial-advertise-peer-urls={url}", f"--initial-cluster-token={token}"]
            # Clients may have seen later revisions than the restored one, and must resynchronize.
            flags += [f"--bump-revision={BUMP_REVISION}", "--mark-compacted"]
            if not restore:
                volume.create(staged, ids, cluster)
            elif await (await asyncio.create_subprocess_exec(*restore, *flags)).wait():
                await asyncio.sleep(IDLE_S)
                raise OperationError("the restore has failed")
        await self.release.write_record(Record(record.version, ids.cluster_id, record.replaced))

    async def _stop_member(self) -> None:
        member, self._member = self._member, None
        if member and member.returncode is None:
            member.terminate()  # a leader first transfers the leadership
            await member.wait()
