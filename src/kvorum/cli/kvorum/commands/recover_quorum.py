"""`kvorum recover-quorum`: turn one surviving member into a new cluster after quorum loss."""

from asyncio import CancelledError
from pathlib import Path

from kvorum.cli.kvorum.commands.member.list import cluster_document, format_cluster
from kvorum.cli.kvorum.root import ROOT
from kvorum.cli.kvorum.runner import (
    Operation,
    connection_flags,
    dry_run_flag,
    run_operation,
    skip_check_flag,
)
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.interrupts import cleanup_on_signal
from kvorum.cli.shared.pflag import PATH, STRINGS, UINT64
from kvorum.client import ConnectDeadlineError
from kvorum.datadir.amend import read_revision
from kvorum.errors import ConfigError
from kvorum.ops.members.plan import add_command
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.recovery.alarms import CORRUPT_CHECK
from kvorum.ops.recovery.bump import BUMP, BUMP_HELP, add_bump
from kvorum.ops.recovery.quorum import PEERS_CHECK, check_recovery, force_new_cluster
from kvorum.ops.recovery.survivor import read_survivors
from kvorum.ops.status.cluster_status import ClusterView, MemberView, fetch_cluster_status

_LAST_STEP = "Verify the cluster: `kvorum doctor` with all endpoints must report no problem."


@ROOT.command(
    "recover-quorum",
    "",
    """\
Without --data-dir it queries the running members and prints the next steps. It changes nothing.

With --data-dir, on the survivor's machine, it turns that data directory into a single-member
cluster, and verifies it against a copy of the original. The member must be stopped. Of several
directories, the most up-to-date one is used. Then start the member as usual, and add the others
again.

The revision is bumped and marked as compacted, so that every watcher lists its keys again.

  kvorum recover-quorum --endpoints=http://10.0.0.1:2379,http://10.0.0.2:2379
  kvorum recover-quorum --data-dir=/var/lib/etcd
""",
    args_count=0,
)
@connection_flags
@dry_run_flag
@flag("data-dir", STRINGS, [], "data directories of stopped survivors, comma-separated")
@flag("wal-dir", STRINGS, [], "their --wal-dir, if they have one, in the same order")
@flag("copy-dir", PATH, "", "where to copy the original  [default: beside the data directory]")
@flag(BUMP, UINT64, 0, BUMP_HELP)
@skip_check_flag(CORRUPT_CHECK, PEERS_CHECK)
def recover_quorum(call: Context) -> None:
    with cleanup_on_signal():
        run_operation(call, _recover_resumably if call.get_strings("data-dir") else _print_steps)


async def _print_steps(operation: Operation) -> None:
    for name in sorted({"wal-dir", "copy-dir", BUMP} & operation.call.flag_set.changed):
        raise ConfigError(f"--{name} needs --data-dir")
    try:
        view = await fetch_cluster_status(operation.client)
    except ConnectDeadlineError:
        operation.report_progress(
            "A member that has restarted without a quorum does not answer clients. In that case, "
            "stop the survivors, and compare them with `kvorum recover-quorum --data-dir=DIR "
            "--dry-run`."
        )
        raise
    view.require_one_cluster()
    if view.has_quorum:
        operation.refuse(
            "the cluster has quorum and needs no recovery",
            "if `kvorum doctor` finds a lost member, replace it: `kvorum member replace OLD "
            "--name=NEW --peer-url=URL`",
        )
    survivors = [member for member in view.members if member.status is not None]
    best = most_advanced(view)
    recovery = f"On the machine of {best.label}: kvorum recover-quorum --data-dir=DIR"
    if len(survivors) > 1:  # a running member does not report the end of its log
        recovery += (
            ". First run that with --dry-run on each survivor's machine: if another one ends at a "
            "higher term, or at the same term and a higher index, use that one"
        )
    steps = [
        "If enough members can be restarted to regain quorum, do that: no data is lost.",
        f"Otherwise stop {', '.join(one.label for one in survivors)}.",
        recovery,
        "Start that member as usual.",
        "Add the others again, with empty data directories: kvorum member add NAME --peer-url=URL",
        _LAST_STEP,
    ]
    numbered = "\n".join(f"{number}. {step}" for number, step in enumerate(steps, start=1))
    document = {"newest": best.label, "next": steps, **cluster_document(view)}
    summary = f"{best.label} has the highest commit index."
    operation.result(document, f"{format_cluster(view)}\n\n{summary}\n{numbered}")


def most_advanced(view: ClusterView) -> MemberView:
    """Return the member with the highest commit index, preferring a voter on a tie.

    The term says nothing about the Raft log: a partitioned member raises it with each campaign.

    Raises:
        OperationError: no member reports its status.
    """
    ranks = {
        (member.status.raftIndex, not member.is_learner): member
        for member in reversed(view.members)
        if member.status
    }
    if not ranks:
        raise OperationError(
            "no member reports its status; stop the survivors, and compare them with --data-dir"
            " and --dry-run"
        )
    return ranks[max(ranks)]


def _paths(call: Context, name: str) -> list[Path]:
    return [Path(path).absolute() for path in call.get_strings(name)]


async def _recover_resumably(operation: Operation) -> None:
    """Say what state Ctrl-C leaves."""
    try:
        await _recover(operation)
    except KeyboardInterrupt, CancelledError:
        if not operation.dry_run:
            operation.report_progress(
                "interrupted: the recovery is unfinished. Start no member until you have run the "
                "same command again, which resumes it"
            )
        raise


async def _recover(operation: Operation) -> None:
    call, checks = operation.call, operation.checks
    survivors = read_survivors(_paths(call, "data-dir"), _paths(call, "wal-dir"), checks)
    best = survivors[0]
    copy_dir = Path(call.get_str("copy-dir") or best.data_dir.parent)
    bump = call.get_int(BUMP) if BUMP in call.flag_set.changed else None
    if bump:  # raise for an overflow before any change; each Raft entry can add a revision
        add_bump(read_revision(best.database) + best.last_index, bump)
    await check_recovery(survivors, copy_dir, checks)
    if operation.dry_run:
        operation.report_progress("not checked: the result, which only the real run can verify")
        text = f"would turn {best.data_dir} into a single-member cluster"
        if bump != 0:
            operation.report_progress("the revision would be bumped, and its history compacted")
        operation.result({"data_dir": str(best.data_dir)}, text)
        return
    recovered = force_new_cluster(best, copy_dir, checks, bump)
    copy, revision = recovered.copy, recovered.revision
    if recovered.first_revision != revision:
        operation.report_progress(f"the member will start at revision {recovered.first_revision}")
    joining = [add_command(member.name, member.peer_urls) for member in recovered.removed]
    lines = [
        f"{best.data_dir} is now a single-member cluster. The original is saved in {copy}.",
        f"Verified at revision {revision}. The member's new ID is {recovered.identity.member_id}.",
        "Start the member as usual."
        + (" Then add the others again, with empty data directories:" if joining else ""),
        *(f"  {command_line}" for command_line in joining),
        _LAST_STEP,
    ]
    document = {
        "data_dir": str(best.data_dir),
        "copy": str(copy),
        "revision": revision,
        "member_id": recovered.identity.member_id,
        "next": joining,
    }
    operation.result(document, "\n".join(lines))
