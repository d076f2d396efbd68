"""Gathers the facts of one decision. The order of the reads matters, and is explained at each."""

import asyncio
from collections.abc import Callable
from dataclasses import replace

from kvorum.datadir.raft_state import read_raft_state
from kvorum.errors import CorruptionError, DecodeError, KvorumError
from kvorum.ops.operation.errors import ProgressCallback
from kvorum.ops.pod import volume
from kvorum.ops.pod.decision import needs_history
from kvorum.ops.pod.facts import Facts, History, Peer
from kvorum.ops.pod.quorum import Miss, Quorum, QuorumFinder
from kvorum.ops.pod.release import REPLICAS_MAX
from kvorum.ops.pod.settings import PodSettings


class Observer:
    """Reads the volume, the API server and the cluster, and changes none of them."""

    def __init__(self, pod: PodSettings, finder: QuorumFinder, log: ProgressCallback) -> None:
        self._pod = pod
        self._finder = finder
        self._log = log

    async def look(self, *, is_running: bool) -> tuple[Facts, Quorum | None]:
        """Return the facts, and a connection to a voter that has a quorum, if one was found."""
        pod = self._pod
        facts = Facts(
            ordinal=pod.ordinal,
            peer_url=pod.peer_url,
            is_running=is_running,
            data=volume.read_ids(pod.directories.data),
            staged=volume.read_ids(pod.directories.staged),
            # Before the members, so that its compare-and-set never replaces newer voters.
            record=await self._ask_api(pod.release.read_record),
        )
        facts, quorum = await self._ask_cluster(facts)
        if record := facts.record:
            # After the members, or one that a scale-up has just added would seem surplus.
            facts = replace(facts, replicas=await self.read_replicas())
            if pod.ordinal == 0 and not (facts.data or record.cluster_id):
                facts = replace(facts, has_old_values=await asyncio.to_thread(pod.has_old_values))
        if needs_history(facts):
            # Last, or a voter that was promoted meanwhile would make the data seem old.
            facts = replace(facts, history=await self._read_history(is_running))
        if facts.data and pod.read_root_password:
            facts = replace(facts, is_unprotected=await self._is_unprotected(quorum, is_running))
        return facts, quorum

    async def read_replicas(self) -> int | None:
        return await self._ask_api(self._pod.release.read_replicas)

    async def _ask_api[T](self, read: Callable[[], T]) -> T | None:
        try:
            return await asyncio.to_thread(read)
        except KvorumError as error:
            self._log(str(error))
            return None

    async def _ask_cluster(self, facts: Facts) -> tuple[Facts, Quorum | None]:
        known = facts.data or facts.record
        if known is None or not known.cluster_id:
            return facts, None
        quorum, misses = None, dict[int, Miss]()
        if facts.data and facts.is_running:
            quorum = await self._finder.find(known.cluster_id, [facts.ordinal], misses)
            if quorum:
                status = await quorum.client.maintenance.status()
                facts = replace(facts, is_leader=status.leader == facts.data.member_id)
        if quorum is None:
            others = [ordinal for ordinal in range(REPLICAS_MAX) if ordinal != facts.ordinal]
            quorum = await self._finder.find(known.cluster_id, others, misses)
        if quorum is None:
            example = misses[min(misses, key=lambda one: (not misses[one].is_denied, one))]
            self._log(f"no Pod has listed the members; for example {example.reason}")
            return replace(facts, is_denied=example.is_denied), None
        facts = replace(facts, members=quorum.members)
        if facts.predecessor_id is not None:
            answers = await self._finder.is_answering(quorum, facts.predecessor_id)
            facts = replace(facts, predecessor_answers=answers)
        return facts, quorum

    async def _read_history(self, is_running: bool) -> History | None:
        try:
            state = await asyncio.to_thread(read_raft_state, self._pod.directories.data)
        except CorruptionError, DecodeError:
            if is_running:
                raise
            return None  # `etcd` reads the same files, and will report the damage
        ordinal_at = self._pod.release.ordinal_at
        members = {
            member.id: Peer(ordinal_at(member.peer_urls), member.is_learner, member.peer_urls)
            for member in state.members
        }
        return History(members, frozenset(state.removed_ids))

    async def _is_unprotected(self, quorum: Quorum | None, is_running: bool) -> bool:
        """Return whether the member would rely on authentication alone, although that is off."""
        pod = self._pod
        if quorum is None:
            is_at_stake = pod.relies_on_auth and not is_running
            return is_at_stake and volume.is_auth_enabled(pod.directories.data) is False
        if (await quorum.client.auth.status()).enabled:
            return False
        self._log("warning: authentication is off; the root password enables it in a new cluster")
        return pod.relies_on_auth
