"""`Cluster`: the replicated membership and cluster version.

The apply loop feeds it configuration changes, published attributes and cluster versions, in Raft
order; everything else only reads. Each change goes into the backend transaction of its entry.

A change is checked twice. The `check_*` methods may run before it is proposed. `validate` runs at
apply, on the membership alone, so that every member decides alike. A rejected change still passes
through Raft, as a no-op.

Source: etcd server/etcdserver/api/membership; docs/facts/peer.md, "Configuration changes" and
"Reconfiguration".
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from kvorum.cluster import v2store
from kvorum.cluster.ids import hex_id
from kvorum.cluster.member import Member
from kvorum.cluster.store import MembershipStore
from kvorum.cluster.versions import DOWNGRADES_SINCE
from kvorum.errors import (
    MemberExistsError,
    MemberNotEnoughStartedError,
    MemberNotFoundError,
    MemberNotLearnerError,
    PeerUrlExistsError,
    TooManyLearnersError,
)
from kvorum.golang import json as gojson
from kvorum.proto.raftpb import ConfChange, ConfChangeType, ConfState
from kvorum.proto.versions import MIN_CLUSTER_VERSION, Version

LEARNERS_MAX = 1
"""The default of `--max-learners`."""

_ADDS = (ConfChangeType.ADD_NODE, ConfChangeType.ADD_LEARNER_NODE)


class Cluster:
    """Members by ID, removed IDs, and the cluster version."""

    __slots__ = (
        "_members",
        "_removed",
        "_store",
        "downgrade_target",
        "id",
        "learners_max",
        "version",
    )

    def __init__(
        self, cluster_id: int, store: MembershipStore, *, learners_max: int = LEARNERS_MAX
    ) -> None:
        self.id = cluster_id
        self.learners_max = learners_max
        self.version: Version | None = None
        self.downgrade_target: Version | None = None
        """The target of the enabled downgrade."""
        self._store = store
        self._members: dict[int, Member] = {}
        self._removed: set[int] = set()
        """IDs of removed members. They are never reused: peers reject them."""

    # Reads.

    def member(self, member_id: int) -> Member | None:
        return self._members.get(member_id)

    def usable_version(self, own: Version) -> Version:
        """Return the version whose features a member of version `own` may propose.

        That is the cluster version, or its own while that is unset or only `MIN_CLUSTER_VERSION`.
        """
        if self.version is None or self.version == MIN_CLUSTER_VERSION:
            return own.cluster  # X.Y.0, without the patch
        return min(self.version, own.cluster)

    def is_at_least(self, version: Version) -> bool:
        """Return whether the cluster version is at least `version`, or not agreed on yet."""
        # `MIN_CLUSTER_VERSION` is set while a member's version is unknown; see `versions`.
        return self.version is None or not MIN_CLUSTER_VERSION < self.version < version

    def members(self) -> list[Member]:
        """Return all members, ordered by ID like `member list`."""
        return [self._members[n] for n in sorted(self._members)]

    def voters(self) -> list[Member]:
        return [member for member in self.members() if not member.is_learner]

    def is_removed(self, member_id: int) -> bool:
        return member_id in self._removed

    def removed_ids(self) -> list[int]:
        return sorted(self._removed)

    def conf_state(self) -> ConfState:
        """Return the Raft configuration that matches the membership."""
        members = self.members()
        return ConfState(
            voters=[m.id for m in members if not m.is_learner],
            learners=[m.id for m in members if m.is_learner],
        )

    def encode_v2(self) -> bytes:
        """Encode the membership as a Raft snapshot's `data`."""
        return v2store.encode(self._members.values(), self._removed, self.version)

    # Recovery.

    def restore(self) -> None:
        """Reload everything from the backend."""
        self._members = {member.id: member for member in self._store.members()}
        self._removed = set(self._store.removed_ids())
        self.version = self._store.version()
        self.downgrade_target = self._store.downgrade_target()

    def replace_with(self, membership: v2store.Membership) -> None:
        """Replace the membership with a snapshot's, in memory and in the backend.

        Needed for data directories of etcd up to 3.5, where the v2 store is authoritative and the
        backend may be stale.
        """
        self._members = dict(membership.members)
        self._removed = set(membership.removed)
        self.version = membership.version
        self._store.replace(self._members.values(), self._removed, self.version)

    # Configuration changes.

    def validate(self, change: ConfChange) -> None:
        """Validate a committed change, with the same result on every member.

        The exception is `learners_max`: members with different `--max-learners` disagree about a
        learner beyond the limit.

        Raises:
            RequestError: it is rejected; the caller applies a change of node 0 instead.
            DecodeError: its context is malformed; likewise.
        """
        member_id = change.node_id
        known = self._members.get(member_id)
        if member_id in self._removed:
            raise MemberNotFoundError  # stock's error for a removed ID too
        if change.type in _ADDS:
            given, promotes = _read_context(change)
            if not promotes:
                self._validate_add(member_id, given)
            elif known is None:
                raise MemberNotFoundError
            elif not known.is_learner:
                raise MemberNotLearnerError
        elif known is None:
            raise MemberNotFoundError
        elif change.type == ConfChangeType.UPDATE_NODE:
            self._check_urls_are_free(_read_context(change)[0].peer_urls, owner=member_id)

    def _validate_add(self, member_id: int, given: Member) -> None:
        if member_id in self._members:
            raise MemberExistsError
        self._check_urls_are_free(given.peer_urls, owner=member_id)
        if given.is_learner:
            learners = sum(member.is_learner for member in self._members.values())
            if learners >= self.learners_max:
                raise TooManyLearnersError

    def _check_urls_are_free(self, urls: Iterable[str], *, owner: int) -> None:
        taken = {u for m in self._members.values() if m.id != owner for u in m.peer_urls}
        if not taken.isdisjoint(urls):
            raise PeerUrlExistsError

    def apply(self, change: ConfChange) -> None:
        """Apply a validated change and write it to the backend."""
        member_id = change.node_id
        if change.type == ConfChangeType.REMOVE_NODE:
            self._remove(member_id)
            return
        given, promotes = _read_context(change)
        known = self._members.get(member_id)
        if promotes:
            assert known is not None, hex_id(member_id)
            self._put(replace(known, is_learner=False))
        elif change.type == ConfChangeType.UPDATE_NODE:
            assert known is not None, hex_id(member_id)
            self._put(replace(known, peer_urls=given.peer_urls))
        else:
            self._put(replace(given, id=member_id))

    def _put(self, member: Member) -> None:
        assert member.id not in self._removed, f"{hex_id(member.id)} was removed and comes back"
        self._members[member.id] = member
        self._store.put_member(member)

    def _remove(self, member_id: int) -> None:
        self._members.pop(member_id, None)
        self._removed.add(member_id)
        self._store.remove_member(member_id)

    # Published values.

    def set_attributes(self, member_id: int, name: str, client_urls: Iterable[str]) -> bool:
        """Set a member's published name and client URLs.

        Returns:
            False if it is not a member (it may have been removed meanwhile).
        """
        known = self._members.get(member_id)
        if known is None:
            return False
        self._put(replace(known, name=name, client_urls=tuple(client_urls)))
        return True

    def set_version(self, version: Version) -> None:
        """Set the committed cluster version."""
        self.version = version
        self._store.put_version(version)
        if version < DOWNGRADES_SINCE and self.downgrade_target is not None:
            # The downgrade is complete, and an entry that says so would crash these members.
            self.set_downgrade_target(None)

    def set_downgrade_target(self, target: Version | None) -> None:
        """Enable a downgrade to `target`, or with None disable it."""
        self.downgrade_target = target
        self._store.put_downgrade_target(target)

    # Checks before a proposal.

    def check_add_voter(self) -> None:
        """Reject a new voter that would leave too few started voters for the new quorum.

        Raises:
            MemberNotEnoughStartedError
        """
        voters = self.voters()
        started = sum(member.is_started for member in voters)
        if started == 1 and len(voters) == 1:
            return  # growing from one member to two must be possible
        _check_quorum(started, len(voters) + 1)

    def check_remove(self, member_id: int) -> None:
        """Reject a removal that would leave too few started voters for the new quorum.

        Raises:
            MemberNotFoundError: not a member.
            MemberNotEnoughStartedError
        """
        member = self._members.get(member_id)
        if member is None:
            raise MemberNotFoundError
        if member.is_learner:
            return
        others = [voter for voter in self.voters() if voter.id != member_id]
        started = sum(voter.is_started for voter in others)
        if not others:
            raise MemberNotEnoughStartedError  # the last voter
        _check_quorum(started, len(others))

    def check_promote(self) -> None:
        """Reject a promotion that would leave too few started voters for the new quorum.

        The learner counts as started, since it is in sync with the leader.

        Raises:
            MemberNotEnoughStartedError
        """
        voters = self.voters()
        started = sum(voter.is_started for voter in voters)
        _check_quorum(started + 1, len(voters) + 1)


def _check_quorum(started: int, size: int) -> None:
    if started < size // 2 + 1:
        raise MemberNotEnoughStartedError


def _read_context(change: ConfChange) -> tuple[Member, bool]:
    """Return the member in a change's context, and whether it is a promotion."""
    record = gojson.loads_object(change.context or b"", "configuration change context")
    return Member.from_record(record), record.get("isPromote") is True


def _change(kind: ConfChangeType, request_id: int, member_id: int, context: Any) -> ConfChange:
    data = None if context is None else gojson.dumps(context)
    return ConfChange(id=request_id, type=kind, node_id=member_id, context=data)


def add_change(request_id: int, member: Member) -> ConfChange:
    kind = ConfChangeType.ADD_LEARNER_NODE if member.is_learner else ConfChangeType.ADD_NODE
    return ConfChange(id=request_id, type=kind, node_id=member.id, context=member.encode())


def remove_change(request_id: int, member_id: int) -> ConfChange:
    return _change(ConfChangeType.REMOVE_NODE, request_id, member_id, context=None)


def update_change(
    request_id: int, member_id: int, peer_urls: Iterable[str], *, is_learner: bool = False
) -> ConfChange:
    """Build the configuration change that updates a member's peer URLs.

    It repeats the member's role, which stock before 3.5.31 and 3.6.12 overwrites (etcd PR 21736).
    """
    role = {"isLearner": True} if is_learner else {}
    context = {"id": member_id, "peerURLs": list(peer_urls), **role}
    return _change(ConfChangeType.UPDATE_NODE, request_id, member_id, context)


def promote_change(request_id: int, member_id: int) -> ConfChange:
    context = {"id": member_id, "peerURLs": None, "isPromote": True}
    return _change(ConfChangeType.ADD_NODE, request_id, member_id, context)  # Raft has no promote
