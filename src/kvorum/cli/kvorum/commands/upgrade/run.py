"""`kvorum upgrade run`: a rolling upgrade, guided or automatic."""

from __future__ import annotations

from functools import partial

from kvorum.cli.kvorum.commands.member.list import cluster_document, format_cluster
from kvorum.cli.kvorum.commands.upgrade import rolling
from kvorum.cli.kvorum.commands.upgrade.check import run_preflight, to_flag
from kvorum.cli.kvorum.runner import Operation, connection_flags, dry_run_flag, run_operation
from kvorum.cli.shared.cobra import Context, command
from kvorum.cli.shared.interrupts import cleanup_on_signal
from kvorum.ops.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.ops.command_line import is_kvorum
from kvorum.ops.upgrade.preflight import members_to_upgrade
from kvorum.ops.upgrade.rolling import RollingRestart
from kvorum.ops.upgrade.swaps import BinarySwap
from kvorum.ops.upgrade.target import Target


@command(
    "run",
    "",
    "Upgrade the members one at a time, waiting for each to be healthy",
    """\
It runs the checks of `kvorum upgrade check` and takes a backup. Then it names the next member:
replace its binary and restart it on the same data directory. --restart-command does that with a
shell command, which gets the member's name in $MEMBER. --local does it for the processes, systemd
units and static Pods of this machine, and rolls a member back if it fails. After each restart,
every member must continue the cluster's IDs, revision and hash from before it.

A Pod's new image is checked and pulled first, with crictl. --dry-run pulls nothing, and exits with
4 if it could not check the image.

To resume after an interruption, run the same command again. Until the last member is upgraded, --to
with the old version rolls back.

  kvorum upgrade run --to=3.6
  kvorum upgrade run --to=3.6 --local --binary=/opt/etcd-3.6/etcd
  kvorum upgrade run --to=3.6 --restart-command='ssh $MEMBER systemctl restart etcd'
""",
    args_count=0,
)
@connection_flags
@dry_run_flag
@to_flag
@rolling.rolling_flags
def run(call: Context) -> None:
    with cleanup_on_signal():
        run_operation(call, _run)


async def _run(operation: Operation) -> None:
    async with rolling.resumed(operation) as restart:
        await _upgrade(operation, restart)


async def _upgrade(operation: Operation, restart: RollingRestart) -> None:
    client = operation.client
    view = await fetch_cluster_status(client)
    view.require_one_cluster()
    # After the last restart of an interrupted run, the next version is already another.
    version, findings = await run_preflight(operation, view, restart.journal.upgrade_version)
    target, pending = Target(version), members_to_upgrade(view, version)
    findings += await rolling.check_restarts(
        operation, view, pending, restart.journal, version.short
    )
    for finding in findings:
        operation.report_progress(finding.text)
    if any(finding.blocks for finding in findings) and (pending or view.find_problems()):
        operation.refuse(
            f"the cluster cannot be upgraded to {target} now",
            "resolve the blockers above",
        )
    local = rolling.plan_local(operation, view, pending, target)
    await restart.check_data(view)
    if pending:
        operation.report_progress(local.verdict(f" for {target}"))
    if operation.dry_run:
        rolling.show_plan(operation, version.short, pending, local)
        return
    if pending:
        await rolling.back_up(operation, restart.journal, pending, version.short)
    view = await restart.run(target, partial(_prepare_restart, operation, view, target))
    operation.result(
        {"moved": [finding.label for finding in pending], **cluster_document(view)},
        format_cluster(view),
    )


async def _prepare_restart(
    operation: Operation, view: ClusterView, target: Target, member: MemberView
) -> BinarySwap:
    # Prepared again, because the member may have restarted since the plan.
    swap = rolling.prepare_swap(operation.call, view, member, target)
    hint = ""
    if is_kvorum(await rolling.command_line_at(operation, member)):
        flag = f"--emulated-version={target.version.short}"
        hint = f"it is a Kvorum member: restart the same binary with {flag}"
    return rolling.announce_restart(operation, member, target, swap, hint)
