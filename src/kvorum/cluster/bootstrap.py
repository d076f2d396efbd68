"""Cluster bootstrap: the IDs and first Raft entries, derived from `--initial-cluster`.

Every initial member writes the same entries independently: one configuration change per member,
ordered by ID, in term 1 and committed. Elections start at term 2.

Source: docs/facts/disk.md, "Bootstrap entries".
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from kvorum.cluster.ids import bootstrap_member_id, cluster_id
from kvorum.cluster.member import Member
from kvorum.cluster.members import add_change
from kvorum.errors import ConfigError
from kvorum.proto.raftpb import Entry, EntryType, HardState

BOOTSTRAP_TERM = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Bootstrap:
    """A new cluster before its first start."""

    cluster_id: int
    members: tuple[Member, ...]
    """Ordered by ID. Client URLs are not known yet."""

    def member_named(self, name: str) -> Member:
        """Return the initial member called `name`.

        Raises:
            ConfigError: there is none.
        """
        for member in self.members:
            if member.name == name:
                return member
        raise ConfigError(
            f'couldn\'t find local name "{name}" in the initial cluster configuration'
        )

    def entries(self) -> list[Entry]:
        """Return the bootstrap entries, from index 1."""
        return [
            Entry(
                type=EntryType.CONF_CHANGE,
                term=BOOTSTRAP_TERM,
                index=index,
                data=add_change(request_id=0, member=member).encode(),
            )
            for index, member in enumerate(self.members, start=1)
        ]

    def hard_state(self) -> HardState:
        """Return the initial HardState: term 1, no vote, all of `entries()` committed."""
        return HardState(term=BOOTSTRAP_TERM, vote=0, commit=len(self.members))


class Joining(Bootstrap):
    """An existing cluster that is being joined. Its state comes from the leader."""

    def entries(self) -> list[Entry]:
        """Return no entries: the leader sends the Raft log."""
        return []

    def hard_state(self) -> HardState:
        return HardState()


def bootstrap(initial_cluster: Mapping[str, Iterable[str]], token: str) -> Bootstrap:
    """Derive the IDs and members from the parsed `--initial-cluster` and its token.

    Raises:
        ConfigError: two members have the same peer URLs, or there is no member.
    """
    members = [
        Member(id=bootstrap_member_id(urls, token), peer_urls=tuple(urls), name=name)
        for name, urls in initial_cluster.items()
    ]
    if not members:
        raise ConfigError("initial cluster unset and no discovery URL found")
    members.sort(key=lambda member: member.id)
    ids = [member.id for member in members]
    if len(set(ids)) != len(ids):
        raise ConfigError("two members of the initial cluster have the same peer URLs")
    return Bootstrap(cluster_id=cluster_id(ids), members=tuple(members))
