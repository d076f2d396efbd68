"""Configuration changes, as pure functions from one `Configuration` to the next.

One voter can change in a single step, because the majorities before and after overlap. Anything
else uses joint consensus: the changes enter the joint configuration, and an empty change leaves it.

Source: Raft thesis 4.1 (one at a time), 4.3 (joint); etcd raft's ConfChangeV2 for the transitions.
"""

from collections.abc import Iterable

from kvorum.proto.raftpb import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
)
from kvorum.raft.errors import ConfChangeError
from kvorum.raft.membership import Configuration

_KNOWN_TYPES = frozenset(ConfChangeType)
_KNOWN_TRANSITIONS = frozenset(ConfChangeTransition)


def decode_change(entry: Entry) -> ConfChangeV2:
    """Decode the change in a ConfChange or ConfChangeV2 entry.

    Raises:
        DecodeError: the data is malformed.
    """
    data = entry.data or b""
    if entry.type == EntryType.CONF_CHANGE:
        return ConfChange.decode(data).as_v2()
    return ConfChangeV2.decode(data)


def encode_change(change: ConfChange | ConfChangeV2) -> Entry:
    """Build the entry of a change. A V1 change stays V1, so that old members can read it."""
    kind = EntryType.CONF_CHANGE if isinstance(change, ConfChange) else EntryType.CONF_CHANGE_V2
    return Entry(kind, data=change.encode())


def leaves_joint(change: ConfChangeV2) -> bool:
    return not change.changes and change.transition == ConfChangeTransition.AUTO


def refusal(config: Configuration, change: ConfChangeV2) -> str | None:
    """Return why a leader must not append the change now, in etcd's words, or None."""
    if config.is_joint and not leaves_joint(change):
        return "must transition out of joint config first"
    if not config.is_joint and not change.changes:
        return "not in joint state; refusing empty conf change"
    if change.transition not in _KNOWN_TRANSITIONS:
        return f"unknown transition {change.transition}"
    for single in change.changes:
        if single.type not in _KNOWN_TYPES:
            return f"unexpected conf type {single.type}"
    return None


def changed(config: Configuration, change: ConfChangeV2) -> Configuration:
    """Return the configuration after `change`.

    Raises:
        ConfChangeError: the change is invalid; with etcd's text.
    """
    if leaves_joint(change):
        return leave_joint(config)
    if change.transition != ConfChangeTransition.AUTO or len(change.changes) > 1:
        auto_leave = change.transition != ConfChangeTransition.JOINT_EXPLICIT
        return enter_joint(config, change.changes, auto_leave=auto_leave)
    return simple(config, change.changes)


def simple(config: Configuration, changes: Iterable[ConfChangeSingle]) -> Configuration:
    """Apply changes in one step, adding or removing at most one voter.

    Raises:
        ConfChangeError: more voters would change, none would remain, or the config is joint.
    """
    if config.is_joint:
        raise ConfChangeError("can't apply simple config change in joint config")
    result = _apply(config, changes)
    if len(config.voters ^ result.voters) > 1:
        raise ConfChangeError("more than one voter changed without entering joint config")
    return result


def enter_joint(
    config: Configuration, changes: Iterable[ConfChangeSingle], *, auto_leave: bool
) -> Configuration:
    """Enter the joint configuration of the current one and the changed one.

    Raises:
        ConfChangeError: it is joint already, or has no voter before or after.
    """
    if config.is_joint:
        raise ConfChangeError("config is already joint")
    if not config.voters:
        raise ConfChangeError("can't make a zero-voter config joint")
    joint = Configuration(
        voters=config.voters,
        outgoing=config.voters,
        learners=config.learners,
        auto_leave=auto_leave,
    )
    return _apply(joint, changes)


def leave_joint(config: Configuration) -> Configuration:
    """Drop the outgoing voters and turn `learners_next` into learners.

    Raises:
        ConfChangeError: the configuration is not joint.
    """
    if not config.is_joint:
        raise ConfChangeError("can't leave a non-joint config")
    return Configuration(voters=config.voters, learners=config.learners | config.learners_next)


def configuration_of(state: ConfState) -> Configuration:
    """Build the configuration of a snapshot's ConfState.

    Raises:
        ConfChangeError: it is inconsistent.
    """
    voters, outgoing = frozenset(state.voters), frozenset(state.voters_outgoing)
    learners, waiting = frozenset(state.learners), frozenset(state.learners_next)
    sound = (
        0 not in voters | outgoing | learners | waiting
        and not learners & (voters | outgoing)
        and waiting <= outgoing - voters
        and (outgoing or not state.auto_leave)
    )
    if not sound:
        raise ConfChangeError(f"impossible configuration {state}")
    return Configuration(
        voters=voters,
        outgoing=outgoing,
        learners=learners,
        learners_next=waiting,
        auto_leave=state.auto_leave,
    )


def _apply(config: Configuration, changes: Iterable[ConfChangeSingle]) -> Configuration:
    """Apply the changes in order to the incoming voters and the learners."""
    voters, learners = set(config.voters), set(config.learners)
    learners_next = set(config.learners_next)
    for change in changes:
        node = change.node_id
        if change.type not in _KNOWN_TYPES:
            raise ConfChangeError(f"unexpected conf type {change.type}")
        # ID 0 marks a committed change that the server rejected, as in etcd. An update concerns
        # only the server.
        if node == 0 or change.type == ConfChangeType.UPDATE_NODE:
            continue
        voters.discard(node)
        learners.discard(node)
        learners_next.discard(node)
        if change.type == ConfChangeType.ADD_NODE:
            voters.add(node)
        elif change.type == ConfChangeType.ADD_LEARNER_NODE:
            # An outgoing voter cannot also be a learner until the joint configuration is left.
            (learners_next if node in config.outgoing else learners).add(node)
    if not voters:
        raise ConfChangeError("removed all voters")
    return Configuration(
        voters=frozenset(voters),
        outgoing=config.outgoing,
        learners=frozenset(learners),
        learners_next=frozenset(learners_next),
        auto_leave=config.auto_leave,
    )
