"""Plans a membership change from the cluster's current state.

    view = await fetch_cluster_status(client)
    steps = plan_replace(view, "m3", NewMember("m4", ("http://10.0.0.4:2380",)))

A plan has only the remaining steps, so an interrupted change resumes when it is planned again.
`kvorum.ops.members.execute` executes the steps.

The order preserves quorum. An unreachable member is removed before another joins, because it counts
towards every majority; a running one stays until its replacement votes. A new member joins as a
learner, which does not vote until it has the data.
"""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

from kvorum.errors import ConfigError
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.operation.output import pluralize
from kvorum.ops.status.cluster_status import ClusterView, MemberView


@dataclass(frozen=True)
class NewMember:
    """A member to add, identified by its peer URLs and its name."""

    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...] = ()
    """Empty for the default."""

    @property
    def label(self) -> str:
        return self.name

    def is_at(self, member: MemberView) -> bool:
        return not {*self.peer_urls}.isdisjoint(member.peer_urls)

    def matches(self, member: MemberView) -> bool:
        """Return whether `member` is this one. A member has no name until its first start."""
        return {*self.peer_urls} == {*member.peer_urls} and member.name in {"", self.name}


class Action(Enum):
    """The kind of a step."""

    REMOVE = "remove"
    ADD = "add"
    JOIN = "join"
    PROMOTE = "promote"


@dataclass(frozen=True)
class Step:
    """One step; `target` is the member that is removed or added."""

    action: Action
    target: MemberView | NewMember

    @property
    def text(self) -> str:
        label, urls = self.target.label, ", ".join(self.target.peer_urls)
        match self.action:
            case Action.REMOVE:
                return f"remove {label} ({urls})"
            case Action.ADD:
                return f"add {label} ({urls}) as a learner"
            case Action.JOIN:
                return f"wait until {label} is started and has caught up"
            case Action.PROMOTE:
                return f"promote {label} to a voting member"


def plan_add(view: ClusterView, *new: NewMember) -> list[Step]:
    """Plan the addition of members, one at a time.

    Raises:
        ConfigError: a name or a peer URL is taken.
        RefusedError: the cluster is not healthy enough.
    """
    view.require_one_cluster()
    _check_unique(view.members, new)
    steps = [step for new_member in new for step in _remaining_steps(view, new_member)]
    if steps:
        _check_can_add(view, new)
    return steps


def plan_remove(view: ClusterView, word: str) -> list[Step]:
    """Plan the removal of the member whose name, ID or URL is `word`.

    Raises:
        ConfigError: no member matches, or several do.
        RefusedError: the others would have no quorum.
    """
    view.require_one_cluster()
    old = _single_match(view, view.named(word), word)
    check_can_remove(view, [old])
    return [Step(Action.REMOVE, old)]


def plan_replace(
    view: ClusterView,
    word: str,
    new: NewMember,
    *,
    was_removed: bool = False,
    is_unfinished: bool = False,
) -> list[Step]:
    """Plan the replacement of a member, possibly at the same URL with an empty disk.

    `word` is the old member's name, ID or URL. With `was_removed`, an earlier run has removed a
    member that matched it. With `is_unfinished`, that run has not succeeded.

    Raises:
        ConfigError, RefusedError: for the reasons in `plan_remove` and `plan_add`.
    """
    _check_quorum(view)

    def is_replacement(member: MemberView) -> bool:
        # Old and new may share name and URL. A voter is then the new one only if the removal is on
        # record.
        is_joining = member.is_learner or not member.name
        is_done = was_removed and member.status is not None
        return new.matches(member) and not member.has_id(word) and (is_joining or is_done)

    named = [match for match in view.named(word) if not is_replacement(match)]
    if not named:
        if was_removed or any(map(new.matches, view.members)):
            return plan_add(view, new)
        command = add_command(new.name, new.peer_urls)
        raise _unknown(
            view, word, f"; if it was already removed, `{command}` finishes the replacement"
        )
    old = _single_match(view, named, word)
    if new.is_at(old) and old.status is not None:
        raise RefusedError(
            f"{old.label} still runs at {', '.join(old.peer_urls)}",
            "stop it first, unless it is the replacement already",
        )
    if is_unfinished and new.matches(old) and not old.has_id(word):
        raise RefusedError(
            f"{old.label} is the replacement that an unfinished run has added, and is unreachable",
            f"start it, and run the same command again; to replace it too, pass its ID {old.id:x}",
        )
    if old in view.voting:
        steps = plan_add(view, new)
        _check_can_add(view, [new] if steps else [])  # a replacement that votes must be healthy
        return [*steps, Step(Action.REMOVE, old)]
    _check_unique([member for member in view.members if member is not old], [new])
    check_can_remove(view, [old])
    _check_can_add(view, [new], without=old)
    return [
        Step(Action.REMOVE, old),
        *(_all_steps(new) if new.is_at(old) else _remaining_steps(view, new)),
    ]


def add_command(name: str, peer_urls: Sequence[str]) -> str:
    """Return the command that adds a member, or finishes adding it."""
    args = ["kvorum", "member", "add", name or "NAME", f"--peer-url={','.join(peer_urls)}"]
    return shlex.join(args)


def remove_command(member: MemberView) -> str:
    return shlex.join(["kvorum", "member", "remove", member.label])


def replace_command(member: MemberView) -> str:
    """Return the command that replaces a stopped member with an empty one at the same URLs."""
    args = ["kvorum", "member", "replace", member.label, f"--name={member.label}"]
    args.append(f"--peer-url={','.join(member.peer_urls)}")
    if member.client_urls:
        args.append(f"--client-url={','.join(member.client_urls)}")
    return shlex.join(args)


def plan_scale(
    view: ClusterView, size: int, new: Sequence[NewMember], leaving: Sequence[str] = ()
) -> list[Step]:
    """Plan scaling the cluster to `size` voting members, by adding `new` or removing `leaving`.

    By default, unreachable members are removed first, and the leader last.

    Raises:
        ConfigError: the names do not make up the difference.
        RefusedError: for the reasons in `plan_remove` and `plan_add`.
    """
    _check_quorum(view)
    if size < 1:
        raise ConfigError("a cluster has at least one member")
    _check_unique(view.members, new)
    staying = [member for member in view.voters if not any(each.is_at(member) for each in new)]
    if new:
        if len(staying) + len(new) != size:
            raise ConfigError(
                f"the cluster has {pluralize(len(staying), 'voting member')}, so for {size} name "
                f"{pluralize(max(size - len(staying), 0), 'new member')} (NAME=PEER-URL), "
                f"not {len(new)}"
            )
        return plan_add(view, *new)
    surplus = len(staying) - size
    if surplus < 0:
        raise ConfigError(
            f"name {pluralize(-surplus, 'new member')} (NAME=PEER-URL): the cluster has "
            f"{len(staying)} of {size}"
        )
    chosen = [_single_match(view, view.named(word), word) for word in leaving]
    chosen = list({member.id: member for member in chosen}.values())
    voters_count = sum(not member.is_learner for member in chosen)
    if chosen and voters_count != surplus:
        raise ConfigError(
            f"{pluralize(surplus, 'voting member')} must be removed, but "
            f"{pluralize(voters_count, 'is', 'are')} named"
        )
    # Unhealthy members first, the leader last; ties in reverse name order.
    order = sorted(staying, key=lambda member: member.name, reverse=True)
    order.sort(key=lambda one: (one in view.healthy, one.id == view.leader_id))
    chosen = chosen or order[:surplus]
    check_can_remove(view, chosen)
    return [Step(Action.REMOVE, member) for member in chosen]


def _remaining_steps(view: ClusterView, new: NewMember) -> list[Step]:
    joined = next(filter(new.matches, view.members), None)
    if joined is None:
        return _all_steps(new)
    if joined.is_learner:
        return _all_steps(new)[1:]
    # A voter that was added manually, and may not have been started.
    return [] if joined.name else [Step(Action.JOIN, new)]


def _all_steps(new: NewMember) -> list[Step]:
    return [Step(action, new) for action in (Action.ADD, Action.JOIN, Action.PROMOTE)]


def _single_match(view: ClusterView, matches: Sequence[MemberView], word: str) -> MemberView:
    if not matches:
        raise _unknown(view, word)
    if len(matches) > 1:
        ids = " or ".join(f"{match.id:x}" for match in matches)
        raise ConfigError(f"{len(matches)} members are called {word}: specify {ids}")
    return matches[0]


def _unknown(view: ClusterView, word: str, more: str = "") -> ConfigError:
    known = ", ".join(member.label for member in view.members)
    return ConfigError(f"there is no member {word}: they are {known}{more}")


def _check_unique(members: Sequence[MemberView], new: Sequence[NewMember]) -> None:
    """Reject a name or peer URL that another member has, or that is given twice."""
    for index, candidate in enumerate(new):
        others: list[MemberView | NewMember] = [
            member for member in members if not candidate.matches(member)
        ]
        for other in (*others, *new[:index]):
            if other.name == candidate.name or {*other.peer_urls} & {*candidate.peer_urls}:
                urls = ", ".join(other.peer_urls)
                raise ConfigError(f"there is a member {other.label} at {urls} already")


def _check_quorum(view: ClusterView) -> None:
    """Raise RefusedError unless a quorum is healthy, and every member can be judged from here."""
    view.require_one_cluster()
    if names := ", ".join(member.label for member in view.out_of_reach):
        raise RefusedError(
            f"the quorum works, but {names} cannot be checked from here", view.remedy
        )
    if len(view.voting) < view.quorum:
        raise RefusedError(
            f"only {len(view.voting)} of {len(view.voters)} voting members are healthy: a "
            "membership change needs quorum",
            "restart the others; if they are lost permanently, see `kvorum recover-quorum`",
        )


def check_can_remove(view: ClusterView, leaving: Sequence[MemberView]) -> None:
    """Raise RefusedError if the remaining members would have no quorum."""
    _check_quorum(view)
    ids = {member.id for member in leaving}  # they may be from an earlier view, with another status
    voters = [member for member in view.voters if member.id not in ids]
    healthy = [member for member in view.voting if member.id not in ids]
    names = ", ".join(member.label for member in leaving)
    if not voters:
        raise RefusedError(
            f"removing {names} would leave no voting member",
            "add another member first, or replace it: see `kvorum member replace --help`",
        )
    if 2 * len(healthy) <= len(voters):
        unhealthy = ", ".join(member.label for member in voters if member not in healthy)
        raise RefusedError(
            f"without {names}, only {len(healthy)} of {len(voters)} voting members would be "
            "healthy: "
            "no quorum",
            f"first remove or replace the unhealthy members: {unhealthy}; see `kvorum doctor`",
        )


def _remedy_for(view: ClusterView, unhealthy: MemberView) -> str:
    """Advise the replacement of a voter, which keeps the cluster's size, unless it is refused."""
    remove = f"`{remove_command(unhealthy)}`"
    if not unhealthy.name:
        return f"start it, or {remove} first"
    if any(one is not unhealthy and one not in view.healthy for one in view.members):
        add = add_command(unhealthy.name, unhealthy.peer_urls)
        return (
            f"restart it, or {remove} first, and later `{add}`: it cannot be replaced while "
            "another member is unhealthy or joining"
        )
    return (
        f"restart it. If it is lost, {'stop and ' if unhealthy.status else ''}replace it first: "
        f"`{replace_command(unhealthy)}`. If it is no longer needed: {remove}"
    )


def _check_can_add(
    view: ClusterView, new: Sequence[NewMember], without: MemberView | None = None
) -> None:
    """Raise RefusedError if another member is unhealthy, or is still joining."""
    _check_quorum(view)
    if not view.healthy:
        raise RefusedError(
            "every running voter has a damaged database, so none can send a snapshot",
            "keep them running, and see `kvorum doctor`",
        )
    settled = [
        member
        for member in view.members
        if member is not without and not any(each.is_at(member) for each in new)
    ]
    unhealthy = [
        member for member in settled if not member.is_learner and member not in view.voting
    ]
    if unhealthy:
        raise RefusedError(
            f"{', '.join(one.label for one in unhealthy)} must be healthy before a member can be "
            "added",
            _remedy_for(view, unhealthy[0]),
        )
    for member in settled:
        if member.is_learner:
            url = ",".join(member.peer_urls)
            raise RefusedError(
                f"{member.label} ({url}) is already joining, and members join one at a time",
                f"finish adding it: `{add_command(member.name, member.peer_urls)}`; or remove it: "
                f"`{remove_command(member)}`",
            )
