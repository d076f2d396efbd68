"""What a Pod can know: of its volume, of its release in Kubernetes, and of the running cluster."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

NO_POD: Final = -1
"""In place of an ordinal: the URL or name is not a Pod's."""
FOREIGN_POD: Final = -2
"""In place of an ordinal: the Pod is of another StatefulSet or namespace."""


class Ids(NamedTuple):
    """Whom a data directory belongs to."""

    cluster_id: int
    member_id: int


class Record(NamedTuple):
    """The release's ConfigMap. A missing one has the defaults."""

    version: str = ""
    cluster_id: int = 0
    replaced: frozenset[int] = frozenset()
    """The IDs of the clusters before each recovery."""
    empty: frozenset[int] = frozenset()
    """The ordinals of the Pods that have reported an empty volume while there was no cluster."""
    voters: frozenset[int] = frozenset()
    """The voters that a Pod last saw. Release 0.4.0 does not record them."""
    has_peers: bool = False
    """What 0.4.0 has instead: there are several voters, and they are not shrinking to one."""
    recover_from: int | None = None
    """The ordinal in the operator's request."""


class Peer(NamedTuple):
    """A member, with the ordinal of the Pod that its peer URL names."""

    ordinal: int
    is_learner: bool
    peer_urls: tuple[str, ...] = ()


Members = Mapping[int, Peer]


def voters_of(members: Members) -> frozenset[int]:
    return frozenset(key for key, member in members.items() if not member.is_learner)


class History(NamedTuple):
    """The membership at the end of the Raft log in a Pod's own data."""

    members: Members
    removed: frozenset[int]


@dataclass(frozen=True, kw_only=True)
class Facts:
    """The input of one decision. None means that a directory is absent, or the rest unknown."""

    ordinal: int
    peer_url: str
    is_running: bool = False

    data: Ids | None = None
    staged: Ids | None = None
    """A new cluster's first data directory, before it is used."""
    history: History | None = None
    """Read only if `decision.needs_history` says so."""

    record: Record | None = None
    replicas: int | None = None
    has_old_values: bool = False
    """The StatefulSet would now create another cluster than this Pod would."""

    members: Members | None = None
    """By a linearizable read of the data's cluster, or else the record's. None: no quorum."""
    is_leader: bool = False
    is_denied: bool = False
    """A member has rejected the Pod's credentials, so there may be a quorum after all."""
    predecessor_answers: bool = False
    is_unprotected: bool = False
    """The member would ask for no client certificate, although authentication is off."""

    @property
    def predecessor_id(self) -> int | None:
        """The member that an empty Pod had."""
        members = {} if self.data else self.members or {}
        return next((key for key, one in members.items() if one.ordinal == self.ordinal), None)

    @property
    def is_asked_to_recover(self) -> bool:
        return self.record is not None and self.record.recover_from == self.ordinal

    @property
    def has_voter_data(self) -> bool:
        if self.data is None or self.history is None:
            return False
        return self.data.member_id in voters_of(self.history.members)
