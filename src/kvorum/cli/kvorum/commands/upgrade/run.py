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
from kvorum.ops.command_line import command_line_of, is_kvorum
from kvorum.ops.upgrade.preflight import members_to_upgrade
from kvorum.ops.upgrade.replace_binary import BinarySwap
from kvorum.ops.upgrade.rolling import RollingRestart, Target


@command(
    "run",
    "",
    "Upgrade the members one at a time, waiting for each to be healthy",
    """\
It runs the checks of `kvorum upgrade check` and takes a backup. Then it names the next member:
replace its binary and restart it on the same data directory. --restart-command does that with a
shell command, which gets the member's name in $MEMBER. --local does it for the processes, systemd
units and static Pods of this machine, and rolls a member back if it fails.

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
    call, client = operation.call, operation.client
    rolling.check_flags(call)
    view = await fetch_cluster_status(client)
    view.require_one_cluster()
    version, findings = await run_preflight(operation, view)
    target, pending = Target(version), members_to_upgrade(view, version)
    for finding in findings:
        operation.report_progress(finding.text)
    if pending and any(finding.blocks for finding in findings):
        operation.refuse(
            f"the cluster cannot be upgraded to {target} now",
            "resolve the blockers above",
        )
    local = rolling.plan_local(call, view, pending, target)
    if pending:
        operation.report_progress("the preflight checks passed")
    if operation.dry_run:
        rolling.show_plan(operation, version.short, pending, local)
        return
    if pending:
        await rolling.back_up(operation, pending, version.short)
    restart_member = partial(_restart_member, operation, view, target)
    view = await RollingRestart(
        client, target, restart_member, operation.report_progress, rolling.wait_s(call)
    ).run()
    operation.result(
        {"moved": [finding.label for finding in pending], **cluster_document(view)},
        format_cluster(view),
    )


async def _restart_member(
    operation: Operation, view: ClusterView, target: Target, member: MemberView
) -> BinarySwap | None:
    # Prepared again, because the member may have restarted since the plan.
    swap = rolling.prepare_swap(operation.call, view, member, target)
    hint = ""
    if is_kvorum(command_line_of(await operation.http_get(member.endpoint, "/debug/vars"))):
        flag = f"--emulated-version={target.version.short}"
        hint = f"it is a Kvorum member: restart the same binary with {flag}"
    await rolling.restart_or_prompt(operation, member, target, swap, hint)
    return swap
