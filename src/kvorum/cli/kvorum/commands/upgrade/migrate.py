"""`kvorum migrate`: rolling migration of a running cluster from stock etcd to Kvorum, or back."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from shutil import which

from kvorum.cli.kvorum.commands.member.list import cluster_document, format_cluster
from kvorum.cli.kvorum.commands.upgrade import rolling
from kvorum.cli.kvorum.commands.upgrade.preflight import check_member
from kvorum.cli.kvorum.runner import Operation, connection_flags, dry_run_flag, run_operation
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.interrupts import cleanup_on_signal
from kvorum.cli.shared.pflag import STRING
from kvorum.errors import Code, WireError, status_of
from kvorum.ops.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.ops.errors import OperationError
from kvorum.ops.implementation import KVORUM, NAMES, STOCK
from kvorum.ops.upgrade.journal import Journal
from kvorum.ops.upgrade.migration import (
    check_cluster,
    check_v2_keys,
    conversion_needs,
)
from kvorum.ops.upgrade.preflight import Finding
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.ops.upgrade.restart_safety import Need
from kvorum.ops.upgrade.rolling import RollingRestart
from kvorum.ops.upgrade.swaps import BinarySwap
from kvorum.ops.upgrade.target import Target, pending_members


@command(
    "migrate",
    "",
    "Migrate a running cluster from stock etcd to Kvorum or back, one member at a time",
    """\
The cluster keeps its version and its data. The command checks flags, certificates, v2 data and disk
space, takes a backup, and then replaces the binary of each member, the leader last. After each,
every member must be healthy, and continue the cluster's IDs, revision and hash from before.

--local restarts the processes, systemd units and static Pods of this machine, and rolls a member
back if it fails. --restart-command runs a shell command instead, with the member's name in $MEMBER
and the version in $VERSION. Without either, it prints which member to restart.

A Pod's new image is checked and pulled first, with crictl. --dry-run pulls nothing, and exits with
4 if it could not check the image.

To resume, run the same command again. To roll back, pass the other --to. With --local, both first
restart a member that the interrupted run has left down.

  kvorum migrate --dry-run
  kvorum migrate --local
  kvorum migrate --to=etcd --local --binary=/usr/bin/etcd
""",
    args_count=0,
)
@connection_flags
@dry_run_flag
@flag("to", STRING, KVORUM, "the implementation to migrate to: kvorum, etcd", choices=tuple(NAMES))
@rolling.rolling_flags
def migrate(call: Context) -> None:
    with cleanup_on_signal():
        run_operation(call, _run)


async def _run(operation: Operation) -> None:
    async with rolling.resumed(operation) as restart:
        await _migrate(operation, restart)


async def _migrate(operation: Operation, restart: RollingRestart) -> None:
    client, to = operation.client, operation.call.get_str("to")
    view = await fetch_cluster_status(client)
    view.require_one_cluster()
    target = Target(view.require_version("kvorum migrate"), to)
    # With authentication enabled, only root can detect a member's implementation
    await client.auth.user_list()
    pending = await pending_members(client, view, target)
    findings = await _preflight(operation, restart.journal, view, pending, target)
    for finding in findings:
        operation.report_progress(finding.text)
    if any(finding.blocks for finding in findings):
        operation.refuse(
            f"the cluster cannot be migrated to {target} now",
            "resolve the blockers above",
        )
    local = rolling.plan_local(operation, view, pending, target)
    await restart.check_data(view)
    operation.report_progress(local.verdict())
    if operation.dry_run:
        rolling.show_plan(operation, to, pending, local)
        return
    if pending:
        await rolling.back_up(operation, restart.journal, pending, to)
    view = await restart.run(target, partial(_prepare_restart, operation, view, target))
    document = {"to": to, "moved": [member.label for member in pending], **cluster_document(view)}
    operation.result(document, f"All members run {target}.\n{format_cluster(view)}")


async def _preflight(
    operation: Operation,
    journal: Journal,
    view: ClusterView,
    pending: Sequence[MemberView],
    target: Target,
) -> list[Finding]:
    findings = list(check_cluster(view))
    needs: list[Need] = []
    program = which(operation.call.get_str("binary")) or ""
    for member in (member for member in pending if member.status is not None):
        words = await rolling.command_line_at(operation, member)
        process = find_process(view.id, member.id)
        findings += check_member(member, target, words, process, program)
        if process is not None:
            needs += conversion_needs(member, process)
        elif target.implementation == KVORUM:
            findings += check_v2_keys(await operation.http_get(member.endpoint, "/v2/keys/"))
    to = target.implementation
    findings += await rolling.check_restarts(operation, view, pending, journal, to, needs)
    return list(dict.fromkeys(findings))


async def _prepare_restart(
    operation: Operation, view: ClusterView, target: Target, member: MemberView
) -> BinarySwap:
    swap = rolling.prepare_swap(operation.call, view, member, target)
    if target.implementation == STOCK:
        await _export_on_shutdown(operation, member)
    elif swap and (process := find_process(view.id, member.id)):
        swap = swap.with_export(found) if (found := process.directories()) else swap
    if target.implementation == KVORUM:
        added = f"--emulated-version={target.version.short}"
        hint = f"start Kvorum's etcd with the same flags and {added}"
    else:
        hint = (
            "stop it with SIGTERM, and it exports its data directory; then start stock etcd with"
            " the same flags, without --emulated-version"
        )
    return rolling.announce_restart(operation, member, target, swap, hint)


async def _export_on_shutdown(operation: Operation, member: MemberView) -> None:
    try:
        await operation.client.maintenance.export_on_shutdown(member.endpoint)
    except WireError as error:
        if status_of(error) != Code.UNIMPLEMENTED:
            raise
        raise OperationError(
            f"{member.label} runs an earlier release of Kvorum; upgrade Kvorum on it first"
        ) from None
