"""A cluster's state before a step, and the check that a later state continues it.

Members that agree with each other may all have lost their data. Only a baseline shows that.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from kvorum.client import Client
from kvorum.errors import CompactedError
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.verify.comparison import Comparison, read_hash
from kvorum.ops.verify.inventory import AUTH_REVISION, LEASE
from kvorum.ops.verify.key_digest import KeyDigest, read_digest
from kvorum.ops.verify.verdict import SAME, Verdict

HASH_S_MAX: Final = 600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterBaseline:
    """A state that all compared members had."""

    cluster_id: int
    member_ids: frozenset[int]
    """The members that are meant to stay."""
    revision: int
    hash: int | None
    """A HashKV at `revision`."""
    auth_revision: int
    """0 if it is unknown."""
    raft_index: int
    """A restore starts a new Raft log, even if it keeps the IDs and the keys."""
    keys: KeyDigest | None = None
    """A journal of 0.3.0 has none."""
    accounts: Mapping[str, int] = field(default_factory=dict)
    """A hash of each user and role at `auth_revision`."""


async def take_baseline(
    client: Client, view: ClusterView, members: Sequence[MemberView], same: Comparison
) -> ClusterBaseline:
    """Return the state in which a comparison has found `members`. Raises WireError."""
    statuses = [await client.maintenance.status(member.endpoint) for member in members]
    source = min(members, key=lambda member: member.id == view.leader_id)
    return ClusterBaseline(
        cluster_id=view.id,
        member_ids=frozenset(member.id for member in view.members),
        revision=same.revision,
        hash=same.hashes[source.id],
        auth_revision=same.inventory.get((AUTH_REVISION, ""), 0),
        raft_index=min(status.raftIndex for status in statuses),
        keys=await read_digest(client, source, same.revision),
        accounts={
            f"{kind} {name!r}": value
            for (kind, name), value in same.inventory.items()
            if kind not in {LEASE, AUTH_REVISION}
        },
    )


async def check_continuity(
    client: Client,
    view: ClusterView,
    member: MemberView,
    before: ClusterBaseline,
    now: ClusterBaseline,
) -> Verdict:
    """Return whether `now`, the state of `member`, continues `before`. Raises WireError."""
    keys = await _compare_keys(client, view, member, before, now)
    losses = [*_regressions(before, now)[:1], *([keys.reason] if keys.is_diverged else [])]
    return Verdict.diverged("; ".join(losses)) if losses else keys


def _regressions(before: ClusterBaseline, now: ClusterBaseline) -> list[str]:
    found = []
    if now.cluster_id != before.cluster_id:
        found.append(f"the cluster ID changed from {before.cluster_id:x} to {now.cluster_id:x}")
    if len(now.member_ids) == 1 < len(before.member_ids):
        count = len(before.member_ids)
        found.append(f"one of {count} members is left, as after --force-new-cluster")
    counters = {
        "revision": (before.revision, now.revision),
        "auth revision": (before.auth_revision, now.auth_revision or before.auth_revision),
        "Raft index": (before.raft_index, now.raft_index),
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


async def _compare_keys(
    client: Client,
    view: ClusterView,
    member: MemberView,
    before: ClusterBaseline,
    now: ClusterBaseline,
) -> Verdict:
    # If the revision went back, the keys of today show what is missing.
    revision = min(before.revision, now.revision)
    value = await read_hash(client, view, member, revision, HASH_S_MAX)
    if value is not None and (revision, value) == (before.revision, before.hash):
        return SAME
    if before.keys is None:
        return Verdict.unknown("the journal of an earlier release does not record the keys")
    try:
        keys = await read_digest(client, member, revision, before.keys.block_keys)
    except CompactedError:
        return Verdict.unknown(f"revision {revision} has been compacted since")
    if (start := before.keys.first_mismatch(keys)) is None:
        return SAME
    name, count = repr(start.decode(errors="backslashreplace")), keys.block_keys
    where = f"the key {name}" if count == 1 else f"the block of {count} keys from {name} on"
    return Verdict.diverged(f"{where} is not as it was at revision {before.revision}")
