"""Changes of who belongs to a running cluster, planned from what the cluster is now.

    steps = plan_replace(await look(client), "m3", NewMember("m4", ("http://10.0.0.4:2380",)))

A plan has only the steps that are left. So a change that was interrupted, at any point, is asked
for again and goes on. `kvorum.ops.members.execute` takes the steps.

What guides the order: a member that is gone is removed before another joins, for it counts in every
majority; one that runs stays until its successor votes. A new member joins as a learner, which
does not vote before it has the data.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

from kvorum.errors import ConfigError
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.errors import RefusedError


@dataclass(frozen=True)
class NewMember:
    """A member that is to join; its peer URLs and its name tell whether it has."""

    name: str
    peer_urls: tuple[str, ...]

    @property
    def label(self) -> str:
        return self.name

    def is_at(self, member: MemberView) -> bool:
        return not {*self.peer_urls}.isdisjoint(member.peer_urls)

    def matches(self, member: MemberView) -> bool:
        """Whether `member` is this one. A member has no name until its first start."""
        return {*self.peer_urls} == {*member.peer_urls} and member.name in {"", self.name}


class Action(Enum):
    """What a step does."""

    REMOVE = "remove"
    ADD = "add"
    JOIN = "join"
    PROMOTE = "promote"


@dataclass(frozen=True)
class Step:
    """One step; `target` is who leaves, or who comes."""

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
                return f"promote {label}: it votes from then on"


def plan_add(view: ClusterView, *new: NewMember) -> list[Step]:
    """New members join, one after the other.

    Raises:
        ConfigError: a name or a peer URL is taken.
        RefusedError: the cluster is not well enough.
    """
    view.require_one_cluster()
    _check_free(view.members, new)
    steps = [step for one in new for step in _joining(view, one)]
    if steps:
        _check_can_grow(view, new)
    return steps


def plan_remove(view: ClusterView, word: str) -> list[Step]:
    """A member leaves for good. `word` is its name, id or URL.

    Raises:
        ConfigError: there is no such member, or there are several.
        RefusedError: the others would have no majority.
    """
    view.require_one_cluster()
    old = _one(view, view.named(word), word)
    check_can_lose(view, [old])
    return [Step(Action.REMOVE, old)]


def plan_replace(
    view: ClusterView, word: str, new: NewMember, *, was_removed: bool = False
) -> list[Step]:
    """One member takes the place of another, also at the same URL with an empty disk.

    Args:
        view: the cluster.
        word: name, id or URL of the old member.
        new: its replacement.
        was_removed: an earlier run has removed a member that `word` named.

    Raises:
        ConfigError, RefusedError: as `plan_remove` and `plan_add`.
    """
    _check_majority(view)

    def is_replacement(member: MemberView) -> bool:
        # Old and new may share name and URL. Then a voter is the new one only on record.
        is_joining = member.is_learner or not member.name
        is_done = was_removed and member.status is not None
        return new.matches(member) and not member.has_id(word) and (is_joining or is_done)

    named = [one for one in view.named(word) if not is_replacement(one)]
    if not named:
        if was_removed or any(map(new.matches, view.members)):
            return plan_add(view, new)
        rest = add_command(new.name, new.peer_urls)
        raise _unknown(view, word, f"; if it is removed already, `{rest}` does what is left")
    old = _one(view, named, word)
    if new.is_at(old) and old.status is not None:
        raise RefusedError(
            f"{old.label} still runs at {', '.join(old.peer_urls)}",
            "Stop it first, unless it is the replacement already",
        )
    if old in view.healthy:
        steps = plan_add(view, new)
        _check_can_grow(view, [new] if steps else [])  # a replacement that votes must be well
        return [*steps, Step(Action.REMOVE, old)]
    _check_free([one for one in view.members if one is not old], [new])
    check_can_lose(view, [old])
    _check_can_grow(view, [new], without=old)
    return [Step(Action.REMOVE, old), *(_all_steps(new) if new.is_at(old) else _joining(view, new))]


def add_command(name: str, peer_urls: Sequence[str]) -> str:
    """Return the command that adds a member, or finishes adding it."""
    words = ["kvorum", "member", "add", name or "NAME", f"--peer-url={','.join(peer_urls)}"]
    return shlex.join(words)


def remove_command(member: MemberView) -> str:
    """Return the command that removes a member."""
    return shlex.join(["kvorum", "member", "remove", member.label])


def replace_command(member: MemberView) -> str:
    """Return the command that replaces a stopped member with an empty one at the same URLs."""
    words = ["kvorum", "member", "replace", member.label, f"--name={member.label}"]
    words.append(f"--peer-url={','.join(member.peer_urls)}")
    if member.client_urls:
        words.append(f"--client-url={','.join(member.client_urls)}")
    return shlex.join(words)


def plan_scale(
    view: ClusterView, size: int, new: Sequence[NewMember], leaving: Sequence[str] = ()
) -> list[Step]:
    """The cluster gets `size` voting members.

    Args:
        view: the cluster.
        size: how many there shall be.
        new: who joins, to make it larger.
        leaving: who leaves, to make it smaller; empty: those that are gone first, the leader last.

    Raises:
        ConfigError: the names do not make up the difference.
        RefusedError: as `plan_remove` and `plan_add`.
    """
    _check_majority(view)
    if size < 1:
        raise ConfigError("a cluster has at least one member")
    _check_free(view.members, new)
    staying = [one for one in view.voters if not any(each.is_at(one) for each in new)]
    if new:
        if len(staying) + len(new) != size:
            raise ConfigError(
                f"{size} members are wanted: there are {len(staying)}, so name "
                f"{max(size - len(staying), 0)} new ones (NAME=PEER-URL), not {len(new)}"
            )
        return plan_add(view, *new)
    surplus = len(staying) - size
    if surplus < 0:
        raise ConfigError(
            f"name {-surplus} new members (NAME=PEER-URL): there are {len(staying)} of {size}"
        )
    chosen = [_one(view, view.named(word), word) for word in leaving]
    chosen = list({one.id: one for one in chosen}.values())
    voters_count = sum(not one.is_learner for one in chosen)
    if chosen and voters_count != surplus:
        raise ConfigError(f"{surplus} members must leave, and {voters_count} are named that vote")
    # Those that are gone first, the leader last; among equals the last by name.
    order = sorted(staying, key=lambda one: one.name, reverse=True)
    order.sort(key=lambda one: (one in view.healthy, one.id == view.leader_id))
    chosen = chosen or order[:surplus]
    check_can_lose(view, chosen)
    return [Step(Action.REMOVE, one) for one in chosen]


def _joining(view: ClusterView, new: NewMember) -> list[Step]:
    """What is left until a new member votes."""
    joined = next(filter(new.matches, view.members), None)
    if joined is None:
        return _all_steps(new)
    if joined.is_learner:
        return _all_steps(new)[1:]
    # A voter: somebody added it by hand, and it may not have been started.
    return [] if joined.name else [Step(Action.JOIN, new)]


def _all_steps(new: NewMember) -> list[Step]:
    return [Step(action, new) for action in (Action.ADD, Action.JOIN, Action.PROMOTE)]


def _one(view: ClusterView, found: Sequence[MemberView], word: str) -> MemberView:
    if not found:
        raise _unknown(view, word)
    if len(found) > 1:
        ids = " or ".join(f"{one.id:x}" for one in found)
        raise ConfigError(f"{len(found)} members are called {word}: say {ids}")
    return found[0]


def _unknown(view: ClusterView, word: str, more: str = "") -> ConfigError:
    known = ", ".join(one.label for one in view.members)
    return ConfigError(f"there is no member {word}: they are {known}{more}")


def _check_free(members: Sequence[MemberView], new: Sequence[NewMember]) -> None:
    """Refuse a name or peer URL that another member has, or that is given twice."""
    for index, wanted in enumerate(new):
        others: list[MemberView | NewMember] = [one for one in members if not wanted.matches(one)]
        for one in (*others, *new[:index]):
            if one.name == wanted.name or {*one.peer_urls} & {*wanted.peer_urls}:
                urls = ", ".join(one.peer_urls)
                raise ConfigError(f"there is a member {one.label} at {urls} already")


def _check_majority(view: ClusterView) -> None:
    view.require_one_cluster()
    if not view.has_quorum:
        raise RefusedError(
            f"only {len(view.healthy)} of {len(view.voters)} voting members are well: "
            "without a majority the cluster takes no change",
            "start the others again; if they are lost for good, see `kvorum recover-quorum`",
        )


def check_can_lose(view: ClusterView, leaving: Sequence[MemberView]) -> None:
    """Refuse what would leave the others without a majority."""
    _check_majority(view)
    ids = {one.id for one in leaving}  # they may be from an earlier view, with another status
    voters = [one for one in view.voters if one.id not in ids]
    well = [one for one in view.healthy if one.id not in ids]
    names = ", ".join(one.label for one in leaving)
    if not voters:
        raise RefusedError(
            f"nobody would have the data without {names}",
            "add another member first, or replace it: see `kvorum member replace --help`",
        )
    if 2 * len(well) <= len(voters):
        gone = ", ".join(one.label for one in voters if one not in well)
        raise RefusedError(
            f"without {names}, only {len(well)} of {len(voters)} voting members would be well: "
            "no majority",
            f"remove or replace first who is not well: {gone}",
        )


def _check_can_grow(
    view: ClusterView, new: Sequence[NewMember], without: MemberView | None = None
) -> None:
    """Refuse new members beside others that are gone, or that are joining themselves."""
    _check_majority(view)
    settled = [
        one
        for one in view.members
        if one is not without and not any(each.is_at(one) for each in new)
    ]
    gone = [one for one in settled if not one.is_learner and one not in view.healthy]
    if gone:
        raise RefusedError(
            f"{', '.join(one.label for one in gone)} must be well "
            "before the cluster takes a new member",
            f"start it again, or `{remove_command(gone[0])}` first",
        )
    for one in settled:
        if one.is_learner:
            url = ",".join(one.peer_urls)
            raise RefusedError(
                f"{one.label} ({url}) is joining already, and one member joins at a time",
                f"let it finish: `{add_command(one.name, one.peer_urls)}`; "
                f"or take it back: `{remove_command(one)}`",
            )
