"""The plans of membership changes, and their rejections, for clusters in any state."""

import random
import re
from dataclasses import replace
from types import SimpleNamespace

import pytest

from kvorum.errors import Code, ConfigError, StatusError
from kvorum.ops.members import execute
from kvorum.ops.members.execute import PlanExecutor, check_outcome
from kvorum.ops.members.plan import (
    Action,
    NewMember,
    Step,
    check_can_remove,
    plan_add,
    plan_remove,
    plan_replace,
    plan_scale,
)
from kvorum.ops.operation.errors import OperationError, RefusedError
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.proto.rpc_pb2 import StatusResponse
from tests.support.cases import for_each
from tests.support.seeds import seeds

LEADER = 1


def url(name: str) -> str:
    return f"http://{name}:2380"


def cluster(*words: str) -> ClusterView:
    """A cluster of members such as `m1`, `m2 gone`, `m3 learner`, `m4 learner new`; m1 leads."""
    members = []
    for number, word in enumerate(words, start=1):
        name, *states = word.split()
        is_there = not {"gone", "new"} & {*states}
        members.append(
            MemberView(
                id=number,
                name="" if "new" in states else name,
                peer_urls=(url(name),),
                client_urls=(),
                is_learner="learner" in states,
                status=StatusResponse(leader=LEADER) if is_there else None,
            )
        )
    return ClusterView(id=9, members=tuple(members), leader_id=LEADER, revision=1)


def new(name: str, at: str = "") -> NewMember:
    return NewMember(name, (url(at or name),))


def reported(steps: list[Step]) -> list[str]:
    """Steps as `remove m3`."""
    return [f"{one.action.value} {one.target.label}" for one in steps]


JOIN = ["add m4", "join m4", "promote m4"]


@for_each(
    ("members", "steps"),
    [
        (["m1", "m2", "m3 gone"], ["remove m3", *JOIN]),
        (["m1", "m2"], JOIN),
        (["m1", "m2", "m4 learner new"], JOIN[1:]),
        (["m1", "m2", "m4 learner"], JOIN[1:]),
        (["m1", "m2", "m4"], []),
        (["m1", "m2", "m3"], [*JOIN, "remove m3"]),
        (["m1", "m2", "m3", "m4 learner new"], [*JOIN[1:], "remove m3"]),
        (["m1", "m2", "m3", "m4"], ["remove m3"]),
        (["m1", "m2", "m3 gone", "m4 learner"], ["remove m3", *JOIN[1:]]),
        (["m1", "m2", "m4 new"], ["join m4"]),
    ],
)
def test_replace_plans_only_remaining_steps(members: list[str], steps: list[str]) -> None:
    was_removed = not any(word.startswith("m3") for word in members)
    assert (
        reported(plan_replace(cluster(*members), "m3", new("m4"), was_removed=was_removed)) == steps
    )


@pytest.mark.parametrize(
    ("third", "steps"),
    [
        (["m3 gone"], ["remove m3", "add m3", "join m3", "promote m3"]),
        ([], ["add m3", "join m3", "promote m3"]),
        (["m3 learner new"], ["join m3", "promote m3"]),
        (["m3 learner gone"], ["join m3", "promote m3"]),
        (["m3 learner"], ["join m3", "promote m3"]),
        (["m3"], []),
    ],
)
def test_replace_after_disk_loss_keeps_name_and_url(third: list[str], steps: list[str]) -> None:
    view = cluster("m1", "m2", *third)
    assert reported(plan_replace(view, "m3", new("m3"), was_removed=third != ["m3 gone"])) == steps


def test_replace_with_new_name_needs_free_url() -> None:
    with pytest.raises(RefusedError, match=r"m3 still runs at http://m3:2380; stop it first"):
        plan_replace(cluster("m1", "m2", "m3"), "m3", new("m4", at="m3"))
    steps = plan_replace(cluster("m1", "m2", "m3 gone"), "m3", new("m4", at="m3"))
    assert reported(steps) == ["remove m3", *JOIN]


def test_replace_rejects_unknown_member() -> None:
    with pytest.raises(ConfigError, match=r"no member m9: they are m1, m2, m3; .*member add m4"):
        plan_replace(cluster("m1", "m2", "m3"), "m9", new("m4"))
    with pytest.raises(ConfigError, match="there is a member m2 at http://m2:2380 already"):
        plan_replace(cluster("m1", "m2", "m3 gone"), "m3", new("m2", at="m4"))


@pytest.mark.parametrize(
    ("members", "old", "reason", "instead"),
    [
        (["m1"], "m1", "would leave no voting member", "add another member first"),
        (["m1", "m2", "m3 gone"], "m2", "only 1 of 2 voting members", "unhealthy members: m3"),
        (["m1", "m2 gone", "m3 gone"], "m2", "needs quorum", "recover-quorum"),
        (["m1", "m2 gone"], "m2", "needs quorum", "recover-quorum"),
    ],
)
def test_remove_never_loses_quorum(members: list[str], old: str, reason: str, instead: str) -> None:
    with pytest.raises(RefusedError) as refused:
        plan_remove(cluster(*members), old)
    assert reason in refused.value.reason
    assert instead in refused.value.instead


def test_add_is_rejected_while_members_are_down_or_joining() -> None:
    with pytest.raises(RefusedError, match=r"m3 must be healthy.*member remove m3"):
        plan_add(cluster("m1", "m2", "m3 gone"), new("m4"))
    with pytest.raises(RefusedError, match=r"already joining.*member add m3 --peer-url=http://m3"):
        plan_add(cluster("m1", "m2", "m3 learner"), new("m4"))
    five = cluster("m1", "m2", "m3", "m4 gone", "m5 gone")
    with pytest.raises(RefusedError, match=r"m5 must be healthy.*member remove m5"):
        plan_replace(five, "m4", new("m6"))


@pytest.mark.parametrize(
    ("others", "verb"),
    [
        (["m3 gone"], "replace"),
        (["m3 gone", "m4", "m5"], "replace"),
        (["m3 gone", "m4 gone", "m5"], "remove"),
        (["m3 gone", "m4 learner"], "remove"),
        (["m3 new"], "remove"),
    ],
)
def test_lost_member_in_the_way_is_to_be_replaced_unless_that_is_refused(
    others: list[str], verb: str
) -> None:
    view = cluster("m1", "m2", *others)
    for plan in (lambda: plan_replace(view, "m2", new("m9")), lambda: plan_add(view, new("m9"))):
        with pytest.raises(RefusedError) as refused:
            plan()
        advised, word = re.findall(r"`kvorum member (\w+) (\w+)", refused.value.instead)[0]
        assert advised == verb
        steps = (
            plan_replace(view, word, new(word)) if verb == "replace" else plan_remove(view, word)
        )
        assert steps[0] == Step(Action.REMOVE, view.members[2])


def test_scale_up_adds_named_members() -> None:
    two = [new("m4"), new("m5")]
    both = [*JOIN, "add m5", "join m5", "promote m5"]
    assert reported(plan_scale(cluster("m1", "m2", "m3"), 5, two)) == both
    assert reported(plan_scale(cluster("m1", "m2", "m3", "m4 learner"), 5, two)) == both[1:]
    assert reported(plan_scale(cluster("m1", "m2", "m3", "m4"), 5, two)) == both[3:]
    with pytest.raises(ConfigError, match="for 5 name 2 new members"):
        plan_scale(cluster("m1", "m2", "m3"), 5, two[:1])
    with pytest.raises(ConfigError, match="name 2 new members"):
        plan_scale(cluster("m1", "m2", "m3"), 5, [])


def test_scale_down_removes_dead_members_first_and_leader_last() -> None:
    five = cluster("m1", "m2 gone", "m3", "m4", "m5")
    assert reported(plan_scale(five, 3, [])) == ["remove m2", "remove m5"]
    assert reported(plan_scale(five, 1, []))[-1] == "remove m3"
    assert reported(plan_scale(five, 3, [], ["m3", "m4"])) == ["remove m3", "remove m4"]
    with pytest.raises(ConfigError, match="2 voting members must be removed, but 1 is named"):
        plan_scale(five, 3, [], ["m3"])
    with pytest.raises(ConfigError, match="at least one member"):
        plan_scale(five, 0, [])


def test_replace_of_unknown_name_is_rejected_at_any_cluster_size() -> None:
    with pytest.raises(ConfigError, match="there is no member m33"):
        plan_replace(cluster("m1", "m2", "m3", "m4"), "m33", new("m5"))


@pytest.mark.parametrize(("word", "was_removed"), [("m3", False), ("3", False), ("3", True)])
def test_replace_of_running_member_in_place_is_not_done(word: str, was_removed: bool) -> None:
    with pytest.raises(RefusedError, match="m3 still runs"):
        plan_replace(cluster("m1", "m2", "m3"), word, new("m3"), was_removed=was_removed)


def test_unfinished_replace_removes_its_unreachable_replacement_only_by_id() -> None:
    view = cluster("m1", "m2", "m3 gone")
    with pytest.raises(RefusedError, match="m3 is the replacement that an unfinished run"):
        plan_replace(view, "m3", new("m3"), was_removed=True, is_unfinished=True)
    for word, is_unfinished in (("3", True), ("m3", False)):
        steps = plan_replace(view, word, new("m3"), was_removed=True, is_unfinished=is_unfinished)
        assert reported(steps)[0] == "remove m3"


def test_removal_guard_recognizes_member_whose_status_has_changed() -> None:
    earlier = cluster("m1", "m2", "m3").members[1]
    earlier = replace(earlier, status=StatusResponse(leader=LEADER, raftIndex=7))
    with pytest.raises(RefusedError, match="no quorum"):
        check_can_remove(cluster("m1", "m2", "m3 gone"), [earlier])


def test_outcome_is_checked_by_ids_and_names() -> None:
    steps = plan_replace(cluster("m1", "m2", "m3"), "m3", new("m4", at="m5"))
    with pytest.raises(OperationError, match="is m5, not m4"):
        check_outcome(cluster("m1", "m2", "m5"), steps)
    steps = plan_replace(cluster("m1", "m2", "m3"), "m3", new("m4"))
    with pytest.raises(OperationError, match="m3 is still a member"):
        check_outcome(cluster("m1", "m2", "m3", "m4"), steps)
    with pytest.raises(OperationError, match="m4 is not a started voting member"):
        check_outcome(cluster("m1", "m2", "m4 learner"), steps)


@pytest.mark.parametrize("meanwhile", ["promoted", "new leader", "nothing"])
async def test_unknown_error_of_a_promotion_counts_only_if_nothing_explains_it(
    meanwhile: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", "/dev/null")
    views = [cluster("m1", "m2", "m3 learner")]

    async def promote(_: int) -> None:
        is_first = len(views) == 1
        if meanwhile == "promoted" or not is_first:
            views.append(cluster("m1", "m2", "m3"))
        else:
            views.append(replace(views[0], leader_id=2 if meanwhile == "new leader" else LEADER))
        if is_first:
            raise StatusError(Code.UNKNOWN, "member promote: unknown error")

    async def status(_: object) -> ClusterView:
        return views[-1]

    monkeypatch.setattr(execute, "fetch_cluster_status", status)

    client = SimpleNamespace(cluster=SimpleNamespace(member_promote=promote), endpoints=[])
    invocation = SimpleNamespace(client=client, report_progress=print)
    running = PlanExecutor(invocation, views[0], [], print, 60)._promote(new("m3"))
    if meanwhile == "nothing":
        with pytest.raises(StatusError, match="unknown error"):
            await running
    else:
        await running
        assert not views[-1].member(3).is_learner
        assert len(views) == 2 + (meanwhile == "new leader")


def after(view: ClusterView, step: Step) -> ClusterView:
    """The model: a cluster after one step, with the rules that etcd enforces."""
    members, target = list(view.members), step.target
    if isinstance(target, MemberView):
        members = [one for one in members if one.id != target.id]
    elif step.action is Action.ADD:
        assert not any(map(target.is_at, members)), "peer URL exists"
        member_id = 100 + max(one.id for one in members)
        members.append(MemberView(member_id, "", target.peer_urls, (), is_learner=True))
    else:
        (index,) = [index for index, one in enumerate(members) if target.is_at(one)]
        joined = members[index]
        members[index] = replace(
            joined,
            name=joined.name or target.name,
            status=StatusResponse(leader=LEADER),
            is_learner=joined.is_learner and step.action is Action.JOIN,
        )
    return replace(view, members=tuple(members))


def test_random_replacement_is_rejected_or_reaches_its_goal_through_interruptions() -> None:
    for seed in seeds(3000):
        rng = random.Random(seed)
        states = ["", "", "", "", "", " gone", " learner", " learner new"]
        view = start = cluster(
            "m1", *(f"m{n}{rng.choice(states)}" for n in range(2, rng.randint(3, 6)))
        )
        word, name, at = (f"m{rng.randint(2, 6)}" for _ in range(3))
        wanted = new(name, at)
        try:
            steps = plan_replace(view, word, wanted)
        except ConfigError, RefusedError:
            continue
        removed: list[str] = []
        while steps:  # interrupted after every step
            if steps[0].action is Action.REMOVE:
                removed.append(steps[0].target.label)
            previous, view = view, after(view, steps[0])
            assert view.has_quorum
            steps = plan_replace(view, word, wanted, was_removed=bool(removed))
            if view == previous or (steps and steps[0].action is Action.JOIN and view.named(name)):
                for step in steps:  # a learner that has caught up is promoted without a new plan
                    view = after(view, step)
                removed += [one.target.label for one in steps if one.action is Action.REMOVE]
                steps = []
        (joined,) = view.named(name)
        assert (joined.peer_urls, joined.is_learner) == (wanted.peer_urls, False)
        assert removed in ([], [word])
        assert word == name or not view.named(word)
        assert all(view.member(one.id) for one in start.members if one.name != word)


@pytest.mark.parametrize(
    "two",
    [
        (new("m4"), new("m4", at="m5")),
        (new("m4"), new("m5", at="m4")),
        (new("m4"), new("m5", at="m2")),
    ],
)
def test_scale_with_name_or_url_in_use_is_rejected(two: tuple[NewMember, NewMember]) -> None:
    with pytest.raises(ConfigError, match="there is a member"):
        plan_scale(cluster("m1", "m2", "m3"), 5, two)


def test_scale_counts_a_member_named_twice_once() -> None:
    with pytest.raises(ConfigError, match="2 voting members must be removed, but 1 is named"):
        plan_scale(cluster("m1", "m2", "m3"), 1, [], ["m3", url("m3")])
