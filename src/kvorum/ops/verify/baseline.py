"""A *baseline* is a cluster's state before a step. This checks that a later state continues it.

Members that agree with each other may all have lost their data. Only a baseline shows that.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from kvorum.client import Client
from kvorum.errors import CompactedError, WireError
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.verify.comparison import Comparison, read_hash
from kvorum.ops.verify.inventory import AUTH_REVISION, LEASE
from kvorum.ops.verify.key_digest import KeyDigest, read_digest
from kvorum.ops.verify.verdict import SAME, Verdict
from kvorum.proto.alarms import DATABASE_DAMAGED

HASH_S_MAX: Final = 600.0
UNEXPLAINED: Final = Verdict.unknown(
    "the keys' hash differs from the one recorded before the step, and no compaction explains the"
    " difference"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterBaseline:
    """A state that all compared members had."""

    cluster_id: int
    member_ids: frozenset[int]
    """The members that are meant to stay."""
    revision: int
    hash: int | None
    """A HashKV at `revision`."""
    compact_revision: int = -1
    """The one reported with `hash`; -1 if there was none, or the journal does not have it."""
    auth_revision: int
    """0 if it is unknown."""
    raft_index: int
    """A restore starts a new Raft log, even if it keeps the IDs and the keys."""
    keys: KeyDigest | None = None
    """Only if the step leaves no voter untouched, with which the others could be compared."""
    accounts: Mapping[str, int] = field(default_factory=dict)
    """A hash of each user and role at `auth_revision`."""


async def take_baseline(
    client: Client, view: ClusterView, members: Sequence[MemberView], same: Comparison
) -> ClusterBaseline:
    """Return the state in which a comparison has found `members`. Raises WireError."""
    statuses = [await client.maintenance.status(member.endpoint) for member in members]
    return ClusterBaseline(
        cluster_id=view.id,
        member_ids=frozenset(member.id for member in view.members),
        revision=same.revision,
        hash=same.hashes[members[0].id],
        compact_revision=same.compact_revision,
        auth_revision=same.inventory.get((AUTH_REVISION, ""), 0),
        raft_index=min(status.raftIndex for status in statuses),
        accounts={
            f"{kind} {name!r}": value
            for (kind, name), value in same.inventory.items()
            if kind not in {LEASE, AUTH_REVISION}
        },
    )


async def with_keys(
    client: Client, member: MemberView, baseline: ClusterBaseline
) -> ClusterBaseline:
    """Add the digest of the keys, unless a compaction overtakes their read. Raises WireError."""
    try:
        keys = baseline.keys or await read_digest(client, member, baseline.revision)
    except CompactedError:
        return baseline
    return replace(baseline, keys=keys)


def find_new_cluster(before: ClusterBaseline, now: ClusterBaseline) -> list[str]:
    """Return the signs that a new cluster has taken the old one's place.

    A restore or a quorum recovery leaves the same signs, so they count only within one step.
    """
    found = []
    if now.cluster_id != before.cluster_id:
        found.append(f"the cluster ID changed from {before.cluster_id:x} to {now.cluster_id:x}")
    if len(now.member_ids) == 1 < len(before.member_ids):
        count = len(before.member_ids)
        found.append(f"one of {count} members is left, as after --force-new-cluster")
    if now.raft_index < before.raft_index:
        found.append(f"the Raft index went back from {before.raft_index} to {now.raft_index}")
    return found


def is_recovered(before: ClusterBaseline, now: ClusterBaseline) -> bool:
    """Return whether `recover-quorum` has run since: it keeps the cluster ID, but no member's."""
    has_new_members = bool(before.member_ids) and before.member_ids.isdisjoint(now.member_ids)
    return now.cluster_id == before.cluster_id and has_new_members


def find_regressions(before: ClusterBaseline, now: ClusterBaseline, seen: int = 0) -> list[str]:
    """Return the revisions, users and roles that are lost. `seen` is a later known revision."""
    found = []
    counters = {
        "revision": (max(before.revision, seen), now.revision),
        "auth revision": (before.auth_revision, now.auth_revision or before.auth_revision),
    }
    for name, (old, new) in counters.items():
        if new < old:
            found.append(f"the {name} went back from {old} to {new}")
    if before.auth_revision == now.auth_revision != 0:
        changed = (
            name for name, value in before.accounts.items() if now.accounts.get(name) != value
        )
        found += (f"the {name} is missing or has changed" for name in changed)
    return found


async def compare_keys(
    client: Client,
    view: ClusterView,
    member: MemberView,
    before: ClusterBaseline,
    now: ClusterBaseline,
) -> Verdict:
    """Return whether `member`, in the state `now`, has the keys of `before`. Raises WireError."""
    try:
        return await _compare_keys(client, view, member, before, now)
    except WireError as error:
        if error.message != DATABASE_DAMAGED:
            raise
        return Verdict.diverged(f"the database of {member.label} is damaged")


async def _compare_keys(
    client: Client,
    view: ClusterView,
    member: MemberView,
    before: ClusterBaseline,
    now: ClusterBaseline,
) -> Verdict:
    # If the revision went back, the keys of today show what is missing.
    revision = min(before.revision, now.revision)
    hashed = await read_hash(client, view, member, revision, HASH_S_MAX)
    if hashed and (revision, hashed.hash) == (before.revision, before.hash):
        return SAME
    if before.keys is None:
        # A later compaction changes a hash. At its own revision, so may leftover tombstones.
        is_comparable = hashed and hashed.compact_revision <= before.compact_revision < revision
        if is_comparable and before.hash is not None:
            return UNEXPLAINED
        return Verdict.unknown(
            f"the hash of revision {revision} has changed, which a compaction may explain"
        )
    try:
        keys = await read_digest(client, member, revision, before.keys.block_keys)
    except CompactedError:
        return Verdict.unknown(f"revision {revision} has been compacted since")
    if (start := before.keys.first_mismatch(keys)) is None:
        return SAME
    name, count = repr(start.decode(errors="backslashreplace")), keys.block_keys
    where = f"the key {name}" if count == 1 else f"the block of {count} keys from {name} on"
    return Verdict.diverged(f"{where} is not as it was at revision {before.revision}")
