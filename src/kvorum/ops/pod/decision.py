"""The start decision: what a Pod does next, given what it can see. No I/O.

Empty volumes do not prove that there never was a cluster, since all of them can be lost. So the
cluster's ID is recorded in Kubernetes, by compare-and-set, before its first member starts. The
record can be deleted too, so a new cluster also needs every Pod's word that it has no data.
"""

from collections.abc import Mapping, Set
from enum import Enum
from typing import NamedTuple

from kvorum.ops.pod.volume import Ids


class Record(NamedTuple):
    """The release's ConfigMap. A missing one has the defaults."""

    version: str = ""
    cluster_id: int = 0
    replaced: frozenset[int] = frozenset()  # the IDs of the clusters before each recovery
    empty: frozenset[int] = frozenset()  # the Pods that had no data while there was no ID
    has_peers: bool = False  # the cluster has several voters, and is not shrinking to one
    recover_from: int | None = None  # the operator's request, which any write withdraws


class Peer(NamedTuple):
    """A member, and the ordinal of the Pod at its peer URL; -1 if that is not a Pod's."""

    ordinal: int
    is_learner: bool


class Facts(NamedTuple):
    """What a Pod sees. None means that a directory is absent, or that the rest is unknown."""

    ordinal: int
    data: Ids | None
    staged: Ids | None  # a new cluster's first data directory, before it is used
    record: Record | None
    replicas: int | None
    members: Mapping[int, Peer] | None  # by a linearizable read of the data's or record's cluster
    voters: Set[int]  # those of `members`; but while the member is stopped, those in its data
    is_running: bool
    is_leader: bool

    @property
    def has_peers(self) -> bool:
        return len(self.voters) > 1 and self.replicas != 1


class Action(Enum):
    """A step, with its line in the log. The Pod may be killed at any point of each."""

    START = "starting the member"
    SERVE = "the member votes, and the cluster has a quorum"
    REPORT_EMPTY = "no cluster is recorded: reporting that this volume is empty"
    BOOTSTRAP = "no cluster is recorded, and every volume is empty: creating one, {origin}"
    RECOVER = "creating a new cluster from this Pod's data, as requested"
    RECORD = "recording the running cluster in the ConfigMap {record}"
    ADOPT = "using the data directory that was prepared for the recorded cluster"
    REMOVE_OLD = "the volume is empty: removing the member that this Pod had"
    JOIN = "joining as a learner"
    PROMOTE = "promoting the member as soon as it has caught up"
    SET_ASIDE = "the member was removed, or its cluster replaced: moving its data to `previous`"
    SHRINK = "removing the members beyond the StatefulSet's replicas, one at a time"
    WAIT_API = "waiting for the Kubernetes API"
    WAIT_PODS = "no cluster is recorded: waiting until every Pod has reported an empty volume"
    WAIT_SURPLUS = "waiting: this Pod is beyond the StatefulSet's replicas"
    WAIT_QUORUM = (
        "waiting for a quorum. If most volumes are lost for good, name a POD that has its data:"
        " `{kubectl} annotate --overwrite configmap {record} recover-from=POD`. If all are lost,"
        " `{kubectl} delete configmap {record}` creates a new cluster, {origin}"
    )
    HALT = (
        "not starting: the data is an old copy, or another cluster's. If other Pods have the right"
        " data, delete this Pod and its claim. Otherwise delete the ConfigMap {record}"
    )


def decide(facts: Facts) -> Action:
    """Return the Pod's next step."""
    record, data, members = facts.record, facts.data, facts.members
    if record and facts.staged and facts.staged.cluster_id == record.cluster_id:
        return Action.ADOPT
    if data is None:
        return _decide_without_data(facts)
    if record and record.cluster_id not in {0, data.cluster_id}:
        return Action.SET_ASIDE if data.cluster_id in record.replaced else Action.HALT
    if record and record.has_peers and facts.voters == {data.member_id}:
        return Action.HALT  # a copy from before the cluster grew would be a quorum on its own
    if members is None:
        if record and record.recover_from == facts.ordinal:
            return Action.RECOVER
        return Action.WAIT_QUORUM if facts.is_running else Action.START
    if data.member_id not in members:
        return Action.SET_ASIDE
    if not facts.is_running:
        return Action.START
    if record and (not record.cluster_id or record.recover_from is not None):
        return Action.RECORD  # the quorum shows that this cluster is current, and needs no recovery
    if record and facts.is_leader and record.has_peers != facts.has_peers:
        return Action.RECORD  # before SHRINK, or the last voter would seem to be such a copy
    if members[data.member_id].is_learner:
        return Action.WAIT_SURPLUS if is_surplus(facts.ordinal, facts.replicas) else Action.PROMOTE
    if facts.is_leader and any(is_surplus(one.ordinal, facts.replicas) for one in members.values()):
        return Action.SHRINK
    return Action.SERVE


def _decide_without_data(facts: Facts) -> Action:
    if (record := facts.record) is None or facts.replicas is None:
        return Action.WAIT_API
    if facts.ordinal >= facts.replicas:
        return Action.WAIT_SURPLUS
    if not record.cluster_id:
        if facts.ordinal not in record.empty:
            return Action.REPORT_EMPTY
        is_proven = record.empty.issuperset(range(facts.replicas))
        return Action.BOOTSTRAP if is_proven and facts.ordinal == 0 else Action.WAIT_PODS
    if facts.members is None:
        return Action.WAIT_QUORUM
    # Not even a learner's ID is taken over: its promotion may be in flight.
    has_old = any(member.ordinal == facts.ordinal for member in facts.members.values())
    return Action.REMOVE_OLD if has_old else Action.JOIN


def is_surplus(ordinal: int, replicas: int | None) -> bool:
    """Return whether a Pod's member must leave. Scaling to 0 only stops the cluster."""
    return replicas is not None and 0 < replicas <= ordinal
