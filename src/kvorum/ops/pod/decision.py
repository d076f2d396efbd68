"""The start decision: what a Pod does next, given what it can see. No I/O.

Empty volumes do not prove that there never was a cluster, since all of them can be lost. So the
cluster's ID is recorded in Kubernetes, by compare-and-set, before its first member starts. The
record can be deleted too, so a new cluster also needs every Pod's word that it has no data.
`facts` explains each input, and `messages.LINES` each action.
"""

from enum import Enum, auto

from kvorum.ops.pod.facts import NO_POD, Facts, Ids, Members, Record, voters_of


class Action(Enum):
    """A step, which `messages.LINES` describes. The Pod may be killed at any point of each."""

    START = auto()
    SERVE = auto()

    REPORT_EMPTY = auto()
    REPORT_DATA = auto()
    RECORD = auto()

    BOOTSTRAP = auto()
    RECOVER = auto()
    ADOPT = auto()
    SET_ASIDE = auto()

    REMOVE_OLD = auto()
    JOIN = auto()
    CORRECT_URL = auto()
    PROMOTE = auto()
    SHRINK = auto()

    WAIT_API = auto()
    WAIT_PODS = auto()
    WAIT_VALUES = auto()
    WAIT_SURPLUS = auto()
    WAIT_QUORUM = auto()
    WAIT_LOGIN = auto()
    WAIT_PREDECESSOR = auto()

    HALT_OTHER_CLUSTER = auto()
    HALT_OTHER_POD = auto()
    HALT_OLD_COPY = auto()
    HALT_UNPROTECTED = auto()


HALTS = frozenset(action for action in Action if action.name.startswith("HALT_"))
"""The member must not run, and its data stays as it is."""


def decide(facts: Facts) -> Action:
    """Return the Pod's next step."""
    record, data, members = facts.record, facts.data, facts.members
    if record and facts.staged and facts.staged.cluster_id == record.cluster_id:
        return Action.ADOPT
    if data is None:
        return _decide_without_data(facts)
    if record and record.cluster_id not in {0, data.cluster_id}:  # 0: none is recorded
        is_replaced = data.cluster_id in record.replaced
        return Action.SET_ASIDE if is_replaced else Action.HALT_OTHER_CLUSTER
    if _is_old_copy(facts, data):
        return Action.HALT_OLD_COPY
    if members is None:
        return _decide_without_quorum(facts, data)
    if data.member_id not in members:
        return Action.SET_ASIDE
    if not facts.is_running:
        return _decide_start(facts, data, members)
    return _decide_in_quorum(facts, data, members)


def _decide_without_data(facts: Facts) -> Action:
    record = facts.record
    if record is None or facts.replicas is None:
        return Action.WAIT_API
    if facts.ordinal >= facts.replicas:
        return Action.WAIT_SURPLUS
    if not record.cluster_id:
        if facts.ordinal not in record.empty:
            return Action.REPORT_EMPTY
        if facts.ordinal != 0 or not record.empty.issuperset(range(facts.replicas)):
            return Action.WAIT_PODS
        return Action.WAIT_VALUES if facts.has_old_values else Action.BOOTSTRAP
    if facts.members is None:
        return Action.WAIT_LOGIN if facts.is_denied else Action.WAIT_QUORUM
    if facts.predecessor_id is None:
        return Action.JOIN
    # Not even a learner's ID is taken over: its promotion may be in flight.
    return Action.WAIT_PREDECESSOR if facts.predecessor_answers else Action.REMOVE_OLD


def _decide_without_quorum(facts: Facts, data: Ids) -> Action:
    # Another Pod's data will do too: a recovery only reads it, and makes new IDs and URLs.
    if facts.is_asked_to_recover and facts.has_voter_data and not facts.is_denied:
        return Action.RECOVER
    if facts.is_running:
        action = Action.WAIT_LOGIN if facts.is_denied else Action.WAIT_QUORUM
    else:
        action = _decide_start(facts, data, facts.history.members if facts.history else {})
    # A request for a recovery needs a ConfigMap, and a volume can be filled after its report.
    record = facts.record
    is_unreported = record is not None and (not record.version or facts.ordinal in record.empty)
    return Action.REPORT_DATA if is_unreported and action is not Action.START else action


def _decide_start(facts: Facts, data: Ids, members: Members) -> Action:
    if _is_of_other_pod(facts.ordinal, data, members):
        return Action.HALT_OTHER_POD
    return Action.HALT_UNPROTECTED if facts.is_unprotected else Action.START


def _decide_in_quorum(facts: Facts, data: Ids, members: Members) -> Action:
    own = members[data.member_id]
    if own.ordinal == facts.ordinal and facts.peer_url not in own.peer_urls:
        return Action.CORRECT_URL
    if own.is_learner:
        return Action.WAIT_SURPLUS if is_surplus(facts.ordinal, facts.replicas) else Action.PROMOTE
    if facts.record and facts.record != current_record(facts):
        return Action.RECORD
    has_surplus = any(is_surplus(member.ordinal, facts.replicas) for member in members.values())
    return Action.SHRINK if facts.is_leader and has_surplus else Action.SERVE


def _is_of_other_pod(ordinal: int, data: Ids, members: Members) -> bool:
    """Return whether the member would pose as another Pod's, or dial another release's Pods."""
    own = members.get(data.member_id)
    if own and own.ordinal != NO_POD:
        return own.ordinal != ordinal
    # A learner hears of the others before it hears of itself.
    others = [member for key, member in members.items() if key != data.member_id]
    return bool(others) and all(member.ordinal < 0 for member in others)  # not of this release


def _is_old_copy(facts: Facts, data: Ids) -> bool:
    """Return whether the data is a quorum on its own, although the cluster has grown since."""
    history, record = facts.history, facts.record or Record()
    if history is None or voters_of(history.members) != {data.member_id}:
        return False
    if record.has_peers and not history.removed:
        return True
    known_voters = record.voters | voters_of(facts.members or {})
    return not known_voters <= history.removed | {data.member_id}


def needs_history(facts: Facts) -> bool:
    """Return whether `decide` depends on the Raft log, which can take seconds to read."""
    if facts.data is None:
        return False
    if not facts.is_running:
        return True
    if facts.members is None:
        return facts.is_asked_to_recover
    is_alone = voters_of(facts.members) == {facts.data.member_id}
    return is_alone and facts.record is not None and facts.record != current_record(facts)


def current_record(facts: Facts) -> Record:
    """Return the record of a cluster with a quorum, which needs no recovery."""
    assert facts.record is not None
    assert facts.data is not None
    voters = voters_of(facts.members or {})
    return Record(
        version=facts.record.version,
        cluster_id=facts.data.cluster_id,
        replaced=facts.record.replaced,
        voters=voters,
        has_peers=len(voters) > 1 and facts.replicas != 1,
    )


def is_surplus(ordinal: int, replicas: int | None) -> bool:
    """Return whether a Pod's member must leave. Scaling to 0 only stops the cluster."""
    return replicas is not None and 0 < replicas <= ordinal
