"""The verification of every command that changes a running cluster.

    baseline = await record_baseline(client, view)
    ...  # one step, and a wait until the cluster is healthy
    baseline = await verify_baseline(client, baseline, view, on_compacted=print)

Members that agree with each other may all have lost their data, so each is also compared with the
state before the step.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass, replace
from typing import Final

from kvorum.client import Client
from kvorum.errors import CompactedError, WireError
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.connection_errors import reason_of
from kvorum.ops.consistency import HASH_KV, compare_members, has_auth_status, hash_members
from kvorum.ops.errors import OperationError, RefusedError

HASH_S_MAX: Final = 600.0


class VerificationError(OperationError):
    """The cluster does not continue its baseline, or that could not be checked."""


class DataLossError(VerificationError):
    """The members agree, but lack data that the baseline had."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Baseline:
    """A state that all checked members had. Every later state must continue it."""

    cluster_id: int
    member_ids: frozenset[int]
    revision: int
    method: str
    """How `hash` was computed: see `Hashes`."""
    hash: int
    compact_revision: int
    auth_revision: int
    """0 if it is unknown."""
    raft_index: int
    """A restore starts a new Raft log, even if it keeps the IDs and the keys."""

    def with_members(self, member_ids: Set[int]) -> Baseline:
        """Return the baseline after an intended membership change."""
        return replace(self, member_ids=frozenset(member_ids))

    def check_identity(self, view: ClusterView) -> None:
        """Raise VerificationError unless `view` has the same cluster ID and member IDs."""
        ids = {member.id for member in view.members}
        if view.id != self.cluster_id:
            raise VerificationError(
                f"the cluster ID changed from {self.cluster_id:x} to {view.id:x}"
            )
        if ids != self.member_ids:
            before, now = (
                ", ".join(f"{member_id:x}" for member_id in sorted(one))
                for one in (self.member_ids, ids)
            )
            raise VerificationError(f"the members should be {before}, but are {now}")

    def regression(self, later: Baseline) -> str:
        """Return which counter of `later` is lower than here; empty if none is."""
        counters = {
            "revision": (self.revision, later.revision),
            "Raft index": (self.raft_index, later.raft_index),
        }
        if later.auth_revision:
            counters["auth revision"] = self.auth_revision, later.auth_revision
        if later.method == HASH_KV:
            counters["compact revision"] = self.compact_revision, later.compact_revision
        for name, (before, now) in counters.items():
            if now < before:
                return f"the {name} went back from {before} to {now}"
        return ""


async def record_baseline(
    client: Client, view: ClusterView, members: Sequence[MemberView] | None = None
) -> Baseline:
    """Return the common state of `members`, by default of all voters.

    Raises:
        RefusedError: they differ, or cannot be compared.
    """
    try:
        return await _read(client, view, view.voters if members is None else members)
    except VerificationError as error:
        instead = "run `kvorum doctor`, as a user with the root role"
        raise RefusedError(str(error), instead) from None


async def verify_baseline(
    client: Client,
    baseline: Baseline,
    view: ClusterView,
    members: Sequence[MemberView] | None = None,
    *,
    on_compacted: Callable[[str], None],
) -> Baseline:
    """Check that `members`, by default all voters, agree and continue `baseline`.

    `on_compacted` gets a note if a compaction leaves only the counters to compare.

    Returns:
        The baseline for the next step.

    Raises:
        VerificationError: they do not, or it could not be checked.
    """
    members = view.voters if members is None else members
    baseline.check_identity(view)
    now = await _read(client, view, members)
    if regression := baseline.regression(now):
        raise DataLossError(f"data is lost: {regression}")
    earlier = await _hash_at(client, members[0], baseline, now)
    if earlier is None:
        on_compacted(
            f"after a compaction, the hash at revision {baseline.revision} cannot be compared"
        )
    elif earlier != baseline.hash:
        raise DataLossError(f"data is lost: the hash at revision {baseline.revision} has changed")
    return replace(now, auth_revision=now.auth_revision or baseline.auth_revision)


async def _hash_at(
    client: Client, member: MemberView, baseline: Baseline, now: Baseline
) -> int | None:
    """Return the member's hash at the baseline's revision; None if a compaction has changed it."""
    value, compact_revision = now.hash, now.compact_revision
    if (now.revision, now.method) != (baseline.revision, baseline.method):
        try:
            pairs = await hash_members(
                client, [member], baseline.revision, baseline.method, HASH_S_MAX
            )
        except CompactedError:
            return None
        except WireError as error:
            raise _not_compared(reason_of(error)) from None
        value, compact_revision = pairs[member.id]
    return value if compact_revision == baseline.compact_revision else None


async def _read(client: Client, view: ClusterView, members: Sequence[MemberView]) -> Baseline:
    for member in members:
        if member.status is None:
            raise _not_compared(view.problem_of(member))
    hashes = await compare_members(client, members, HASH_S_MAX, auth=has_auth_status(view))
    if hashes.problem:
        raise _not_compared(hashes.problem)
    if hashes.differ:
        values = ", ".join(f"{one.label} {hashes.by_member[one.id]}" for one in members)
        raise VerificationError(f"the members' data differs ({hashes.method}: {values})")
    try:
        statuses = [await client.maintenance.status(member.endpoint) for member in members]
    except WireError as error:
        raise _not_compared(reason_of(error)) from None
    return Baseline(
        cluster_id=view.id,
        member_ids=frozenset(member.id for member in view.members),
        revision=hashes.revision,
        method=hashes.method,
        hash=hashes.by_member[members[0].id],
        compact_revision=hashes.compact_revision,
        auth_revision=hashes.auth_revision,
        raft_index=min(status.raftIndex for status in statuses),
    )


def _not_compared(reason: str) -> VerificationError:
    return VerificationError(f"the members' data could not be compared: {reason}")
