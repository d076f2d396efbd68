"""`kvorum migrate`: moves a running cluster from stock etcd to Kvorum, or back."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from shutil import which

from kvorum.cli.kvorum.commands.member.list import document_of, text_of
from kvorum.cli.kvorum.commands.upgrade import rolling
from kvorum.cli.kvorum.commands.upgrade.preflight import check_member, directories_of
from kvorum.cli.kvorum.runner import Operation, connection_flags, dry_run_flag, run_operation
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.interrupts import cleaning_up
from kvorum.cli.shared.pflag import STRING
from kvorum.errors import Code, WireError, status_of
from kvorum.ops.cluster_status import ClusterView, MemberView, look
from kvorum.ops.command_line import command_line_of
from kvorum.ops.errors import OperationError
from kvorum.ops.implementation import KVORUM, NAMES, STOCK
from kvorum.ops.upgrade.migration import (
    check_cluster,
    check_v2_keys,
    export_when_stopped,
    verify_data,
)
from kvorum.ops.upgrade.preflight import Finding
from kvorum.ops.upgrade.process_lookup import process_of
from kvorum.ops.upgrade.replace_binary import Swap
from kvorum.ops.upgrade.rolling import RollingRestart, Target, pending_members


@command(
    "migrate",
    "",
    "Move a running cluster from stock etcd to Kvorum, or back, one member at a time",
    """\
The cluster keeps its version and its data. The command checks flags, certificates, v2 data and disk
space, takes a backup, and then replaces the program of each member, the leader last. After each it
waits until the cluster is healthy, and compares the members' data.

With --here it restarts the processes, systemd units and static Pods of this machine, and rolls a
member back if it fails. With --with a command does it, and finds the member's name in $MEMBER and
the version in $VERSION. Otherwise you are told which member to restart.

To resume, run the same command again. To roll back a healthy cluster, give the other --to.

  kvorum migrate --dry-run
  kvorum migrate --here
  kvorum migrate --to=etcd --here --program=/usr/bin/etcd
""",
    words_count=0,
)
@connection_flags
@dry_run_flag
@flag("to", STRING, KVORUM, "what the members are to run: kvorum, etcd", choices=tuple(NAMES))
@rolling.rolling_flags
def migrate(call: Call) -> None:
    with cleaning_up():
        run_operation(call, _migrate)


async def _migrate(operation: Operation) -> None:
    call, client, to = operation.call, operation.client, operation.call.text("to")
    rolling.check_flags(call)
    view = await look(client)
    view.require_one_cluster()
    target = Target(view.require_version("kvorum migrate"), to)
    await client.auth.user_list()  # with authentication, only root can tell what a member runs
    pending = await pending_members(client, view, target)
    findings = await _preflight(operation, view, pending, target)
    for one in findings:
        operation.say(one.text)
    if any(one.blocks for one in findings):
        operation.refuse(f"the cluster cannot move to {target} now", "see what BLOCKS above")
    here = rolling.plan_here(call, view, pending, target)
    await verify_data(client, view)
    if operation.dry_run:
        rolling.show_plan(operation, to, pending, here)
        return
    if pending:
        await rolling.back_up(operation, pending, to)
    exchange = partial(_exchange, operation, view, target)
    verify = partial(verify_data, client)
    restart = RollingRestart(client, target, exchange, operation.say, rolling.wait_s(call), verify)
    view = await restart.run()
    document = {"to": to, "moved": [one.label for one in pending], **document_of(view)}
    operation.result(document, f"All members run {target}.\n{text_of(view)}")


async def _preflight(
    operation: Operation, view: ClusterView, pending: Sequence[MemberView], target: Target
) -> list[Finding]:
    findings = list(check_cluster(view))
    program = which(operation.call.text("program")) or ""
    for member in (one for one in pending if one.status is not None):
        words = command_line_of(await operation.http_get(member.endpoint, "/debug/vars"))
        process = process_of(view.id, member.id)
        findings += check_member(member, target, words, process, program)
        if target.implementation == KVORUM and process is None:
            findings += check_v2_keys(await operation.http_get(member.endpoint, "/v2/keys/"))
    return list(dict.fromkeys(findings))


async def _exchange(
    operation: Operation, view: ClusterView, target: Target, member: MemberView
) -> Swap | None:
    swap = rolling.swap_of(operation.call, view, member, target)
    if target.implementation == STOCK:
        await _export_on_shutdown(operation, member)
    elif swap and (found := directories_of(process_of(view.id, member.id))):
        swap = replace(swap, repair=partial(export_when_stopped, found, swap.back))
    if swap:
        operation.say(f"  it runs here: this command will {swap.text}")
        swap.forth()
    elif given := operation.call.text("with"):
        await rolling.run_command(given, member, target)
    elif target.implementation == KVORUM:
        added = f"--emulated-version={target.version.short}"
        operation.say(f"  start Kvorum's etcd with the same flags and {added}")
    else:
        operation.say(
            "  stop it with SIGTERM, and it exports its data directory; then start stock etcd with"
            " the same flags, without --emulated-version"
        )
    return swap


async def _export_on_shutdown(operation: Operation, member: MemberView) -> None:
    try:
        await operation.client.maintenance.export_on_shutdown(member.endpoint)
    except WireError as error:
        if status_of(error) != Code.UNIMPLEMENTED:
            raise
        raise OperationError(
            f"{member.label} runs an earlier release of Kvorum; upgrade Kvorum on it first"
        ) from None
