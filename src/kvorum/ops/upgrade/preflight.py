"""What would break when the members of a cluster move to the next version, or back.

Members move one at a time, and by one minor version: 3.4, 3.5, 3.6, 3.7. As long as one has not,
the others can go back.

Source: the upgrade guides of etcd.io.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from kvorum.datadir.stock_membership import read_v2_data
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.command_line import flags_of, is_kvorum
from kvorum.ops.errors import OperationError
from kvorum.ops.members.plan import add_command, remove_command
from kvorum.ops.upgrade.process_lookup import process_of
from kvorum.proto.flag_versions import FLAG_VALUES, GONE_FLAGS
from kvorum.proto.versions import EMULATED_MINORS, Version, parse_version

PATCH_BEFORE: Mapping[Version, Version] = {
    Version(3, 6): Version(3, 5, 26),
    Version(3, 7): Version(3, 6, 11),
}
"""By version: what stock members must run before. With an older 3.5, members that were removed or
promoted long ago can come back as they were."""

LEASE_FIX = Version(3, 2, 31)
"""Before it, a leader revokes an expired lease anonymously, which members of 3.3 deny."""

V2_OFF_SINCE = Version(3, 4)
V2_GONE_SINCE = Version(3, 6)
V2_DATA_CURE = (
    "Export and delete it with `ETCDCTL_API=2 etcdctl` while the members run with --enable-v2;"
    " keys that have expired count until the next raft snapshot"
)

USERS_DIFFER_SINCE = Version(3, 5)
"""This version writes changes of users into the log in another form than the one before."""


@dataclass(frozen=True)
class Finding:
    """Something that is in the way, or should be known."""

    where: str
    """A member, or empty: the cluster."""
    problem: str
    cure: str
    blocks: bool = True
    """It would break the upgrade, or the cluster."""

    @property
    def text(self) -> str:
        """In a line."""
        place = f"{self.where}: " if self.where else ""
        return f"{'BLOCKS' if self.blocks else 'note'}: {place}{self.problem}. {self.cure}"


def minor_of(member: MemberView) -> Version | None:
    """The version of a member without its patch; None: it does not answer."""
    return parse_version(member.status.version).cluster if member.status is not None else None


def next_version(view: ClusterView) -> Version:
    """Where the cluster would go: the newest there is, if its members differ; else one further.

    Raises:
        OperationError: no member tells its version.
    """
    known = {version for one in view.members if (version := minor_of(one)) is not None}
    if not known:
        raise OperationError("no member tells its version: see `kvorum member list`")
    newest = max(known)
    return newest if len(known) > 1 else Version(newest.major, newest.minor + 1)


def members_to_move(view: ClusterView, target: Version) -> list[MemberView]:
    """Who does not run `target` yet, the leader last."""
    moving = [one for one in view.members if minor_of(one) != target.cluster]
    return sorted(moving, key=lambda one: (one.id == view.leader_id, one.label))


def check_upgrade(
    view: ClusterView,
    target: Version,
    command_lines: Mapping[int, Sequence[str]],
    *,
    has_credentials: bool = False,
) -> list[Finding]:
    """What stands between a cluster and `target`.

    Args:
        view: the cluster.
        target: the version to go to, or back to.
        command_lines: what each member was started with, by its id.
        has_credentials: the operator has logged in, so authentication is enabled.
    """
    versions = {target.cluster, *filter(None, map(minor_of, view.members))}
    if unknown := sorted(one.short for one in versions if one.short not in EMULATED_MINORS):
        cure = f"It knows etcd {EMULATED_MINORS[0]} to {EMULATED_MINORS[-1]}"
        return [Finding("", f"this release of Kvorum does not know {' or '.join(unknown)}", cure)]
    found = [*check_health(view), *_of_step(view, target), *_going_back(view, target)]
    for member in members_to_move(view, target):
        if member.status is not None:
            words = command_lines.get(member.id, ())
            found += _of_member(member.label, parse_version(member.status.version), target, words)
            if parse_version(member.status.version) < LEASE_FIX < target:
                problem = (
                    "with authentication enabled, members of 3.3 keep the leases that it expires"
                )
                cure = f"Then bring all members to {LEASE_FIX} or later first"
                found.append(Finding(member.label, problem, cure, blocks=has_credentials))
    return found


def check_v2_data(
    view: ClusterView, target: Version, command_lines: Mapping[int, Sequence[str]]
) -> list[Finding]:
    """Look for version 2 data in the files of a stock member on this machine; all have the same.

    Raises:
        KvorumError, OSError: the files cannot be read.
    """
    stock = [
        one
        for one in view.members
        if (minor_of(one) or target) < target and not is_kvorum(command_lines.get(one.id, ()))
    ]
    if target not in {V2_OFF_SINCE, V2_GONE_SINCE} or not stock:
        return []
    for process in filter(None, (process_of(view.id, one.id) for one in stock)):
        for database, log in zip(
            process.written("/snap/db"), process.written(".wal"), strict=False
        ):
            data = read_v2_data(database.parent, log.parent)
            if data and target == V2_OFF_SINCE:
                problem = f"{target.short} does not serve v2 data by default: {data.summary()}"
                return [Finding("", problem, "Start it with --enable-v2", blocks=False)]
            problem = f"{target.short} does not start with version 2 data: {data.summary()}"
            return [Finding("", problem, V2_DATA_CURE)] if data.keys() else []
    problem = "only the files of a member show whether there is version 2 data"
    cure = "Give this command on the machine of a stock member, as root or as the member's user"
    return [Finding("", problem, cure, blocks=False)]


def check_health(view: ClusterView) -> Iterator[Finding]:
    """Yield what speaks against restarting the members one at a time."""
    for problem in view.check_well():
        yield Finding("", problem, "Let the cluster be well first: `kvorum member list`")
    for one in view.learners:
        cure = (
            f"Let it join: `{add_command(one.name, one.peer_urls)}`; "
            f"or remove it: `{remove_command(one)}`"
        )
        yield Finding(one.label, "it does not vote yet", cure)
    if len(view.voters) < 3:
        problem, cure = "clients wait while a member restarts", "Three members avoid that"
        yield Finding("", problem, cure, blocks=False)


def _of_step(view: ClusterView, target: Version) -> Iterator[Finding]:
    if target.cluster == USERS_DIFFER_SINCE and members_to_move(view, target):
        problem = "members of 3.4 and 3.5 do not understand each other's changes of users"
        cure = "If authentication is on, change no users and roles until all have moved"
        yield Finding("", problem, cure, blocks=False)


def _of_member(
    label: str, version: Version, target: Version, words: Sequence[str]
) -> Iterator[Finding]:
    if target.major != version.major or abs(target.minor - version.minor) > 1:
        step = Version(version.major, version.minor + (1 if target > version else -1))
        problem = f"from {version.short} to {target.short} is more than one step"
        yield Finding(label, problem, f"Go to {step.short} first")
    if target < version:
        if not is_kvorum(words):
            cure = f"Remove the flags that came with {version.short}"
            yield Finding(label, "its flags are not checked for a downgrade", cure, blocks=False)
        return
    needed = PATCH_BEFORE.get(target.cluster)
    if needed is not None and version < needed and not is_kvorum(words):
        problem = f"it runs {version}, which cannot safely move to {target.short}"
        yield Finding(label, problem, f"Bring all members to {needed} or later first")
    gone = GONE_FLAGS.get(target.cluster, {})
    if is_kvorum(words) and target.cluster == Version(3, 7):  # it still takes those flags
        gone = {}
    if gone and not words:
        cure = f"See that none of these is set: {', '.join(gone)}"
        yield Finding(label, "it does not tell its flags", cure, blocks=False)
    flags = flags_of(words)
    for flag in sorted(flags.keys() & gone.keys()):
        problem = f"{target.short} does not start with --{flag}"
        yield Finding(label, problem, f"There, {gone[flag]}")
    for flag, values in FLAG_VALUES.get(target.cluster, {}).items():
        if flag in flags and flags[flag] not in values:
            problem = f"{target.short} does not start with --{flag}={flags[flag]}"
            yield Finding(label, problem, f"There, use {' or '.join(values)}, or omit the flag")


def _going_back(view: ClusterView, target: Version) -> list[Finding]:
    """Whether the members may go down: as long as one has not gone up, or if it is allowed."""
    known = [version for one in view.members if (version := minor_of(one)) is not None]
    if not known or min(known) <= target.cluster:
        return []
    allowed = [
        one.status.downgradeInfo.targetVersion.startswith(target.short)
        for one in view.members
        if one.status is not None and one.status.downgradeInfo.enabled
    ]
    if any(allowed):
        return []
    cure = f"Allow it first: `etcdctl downgrade enable {target.short}`"
    if min(known) < Version(3, 6):
        cure = f"Restore a backup that was taken with {target.short}"
    return [Finding("", f"the cluster has moved beyond {target.short} as a whole", cure)]
