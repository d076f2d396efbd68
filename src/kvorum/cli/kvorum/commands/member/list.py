"""`kvorum member list`."""

from kvorum.cli.kvorum.reporting import Outcome
from kvorum.cli.kvorum.root import MEMBER
from kvorum.cli.kvorum.runner import Operation, connection_flags, run_operation
from kvorum.cli.kvorum.table import format_table
from kvorum.cli.shared.cobra import Context
from kvorum.cli.shared.exits import CommandError
from kvorum.ops.status.cluster_status import ClusterView, MemberView, fetch_cluster_status


@MEMBER.command(
    "list",
    "",
    "Every member is queried. The exit code is 1 if the cluster is unhealthy, and 4 if this\n"
    "machine cannot reach enough members to tell.",
    args_count=0,
)
@connection_flags
def list_members(call: Context) -> None:
    run_operation(call, _list)


async def _list(operation: Operation) -> None:
    view = await fetch_cluster_status(operation.client)
    problems = view.find_problems()
    operation.result(cluster_document(view), format_cluster(view))
    # The exit code is about the members. Scripts wait for it with the endpoints of removed ones.
    for _, text in view.stray_endpoints:
        operation.report_progress(f"warning: {text}")
    if problems:
        is_unknown = len(problems) == len(view.out_of_reach)
        raise CommandError(Outcome.NOT_CHECKED if is_unknown else Outcome.FAILED, text=None)


def cluster_document(view: ClusterView) -> dict[str, object]:
    """Return the cluster's JSON form. IDs are hexadecimal, as etcdctl prints them."""
    return {
        "cluster_id": f"{view.id:x}",
        "leader": f"{view.leader_id:x}" if view.leader_id else "",
        "revision": view.revision,
        "members": [
            {
                "id": f"{member.id:x}",
                "name": member.name,
                "status": status_of(member),
                "role": role_of(view, member),
                "version": member.status.version if member.status else "",
                "db_size_bytes": member.status.dbSize if member.status else 0,
                "peer_urls": member.peer_urls,
                "client_urls": member.client_urls,
                "error": member.error or member.read_error,
                "healthy": bool(view.leader_id) and not view.problem_of(member),
            }
            for member in view.members
        ],
        "problems": view.find_problems(),
    }


def format_cluster(view: ClusterView) -> str:
    """Return a table of the members, followed by the cluster's problems."""
    rows = [
        (
            f"{member.id:x}",
            member.name or "-",
            status_of(member),
            role_of(view, member) or "-",
            member.status.version if member.status else "-",
            ",".join(member.peer_urls),
            ",".join(member.client_urls) or "-",
        )
        for member in view.members
    ]
    header = ("ID", "NAME", "STATUS", "ROLE", "VERSION", "PEER URLS", "CLIENT URLS")
    unchecked = {*map(view.problem_of, view.out_of_reach)}
    lines = (
        f"{'UNKNOWN' if one in unchecked else 'PROBLEM'}: {one}" for one in view.find_problems()
    )
    return "\n".join([format_table(header, rows), *lines])


def status_of(member: MemberView) -> str:
    if member.status is not None:
        return "started"
    return "unreachable" if member.name else "unstarted"


def role_of(view: ClusterView, member: MemberView) -> str:
    """Return the member's Raft role, or an empty string if it did not respond."""
    if member.status is None:
        return ""
    if member.id == view.leader_id:
        return "leader"
    return "learner" if member.is_learner else "follower"
