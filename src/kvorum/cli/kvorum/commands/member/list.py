"""`kvorum member list`."""

from __future__ import annotations

from kvorum.cli.kvorum.runner import Operation, Outcome, connection_flags, run_operation
from kvorum.cli.shared.cobra import Call, command
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.stdio import escape
from kvorum.ops.cluster_status import ClusterView, MemberView, look


@command(
    "list",
    "",
    "Show the members as they are now, and what is wrong with the cluster",
    "Every member is asked. The exit code is 1 when something is wrong.",
    words_count=0,
)
@connection_flags
def list_members(call: Call) -> None:
    run_operation(call, _list)


async def _list(operation: Operation) -> None:
    view = await look(operation.client)
    problems = view.check_well()
    operation.result(document_of(view), text_of(view))
    if problems:
        raise CommandError(Outcome.FAILED, None)


def document_of(view: ClusterView) -> dict[str, object]:
    """A cluster for programs. Ids are hexadecimal, as etcdctl prints them."""
    return {
        "cluster_id": f"{view.id:x}",
        "leader": f"{view.leader_id:x}" if view.leader_id else "",
        "revision": view.revision,
        "members": [
            {
                "id": f"{one.id:x}",
                "name": one.name,
                "role": role_of(view, one),
                "version": one.status.version if one.status else "",
                "db_size_bytes": one.status.dbSize if one.status else 0,
                "peer_urls": one.peer_urls,
                "client_urls": one.client_urls,
                "error": one.error,
            }
            for one in view.members
        ],
        "problems": view.check_well(),
    }


def text_of(view: ClusterView) -> str:
    """A cluster for a person: a line a member, then what is wrong."""
    rows = [
        (
            f"{one.id:x}",
            escape(one.name, keep="") or "(not started)",
            role_of(view, one),
            one.status.version if one.status else "-",
            ",".join(one.peer_urls),
            ",".join(one.client_urls) or "-",
        )
        for one in view.members
    ]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [
        "  ".join(f"{cell:{width}}" for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    ]
    return "\n".join([*lines, *(f"PROBLEM: {problem}" for problem in view.check_well())])


def role_of(view: ClusterView, member: MemberView) -> str:
    if member.status is None:
        return "gone" if member.name else "new"
    if member.id == view.leader_id:
        return "leader"
    return "learner" if member.is_learner else "follower"
