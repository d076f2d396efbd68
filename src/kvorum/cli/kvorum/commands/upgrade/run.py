"""`kvorum upgrade run`: leads through the upgrade of a cluster, or does it."""

from __future__ import annotations

from functools import partial

from kvorum.cli.kvorum.commands.member.list import document_of, text_of
from kvorum.cli.kvorum.commands.upgrade import rolling
from kvorum.cli.kvorum.commands.upgrade.check import findings_of, to_flag
from kvorum.cli.kvorum.runner import Operation, connection_flags, dry_run_flag, run_operation
from kvorum.cli.shared.cobra import Call, command
from kvorum.cli.shared.interrupts import cleaning_up
from kvorum.ops.cluster_status import ClusterView, MemberView, look
from kvorum.ops.command_line import command_line_of, is_kvorum
from kvorum.ops.upgrade.preflight import members_to_move
from kvorum.ops.upgrade.replace_binary import Swap
from kvorum.ops.upgrade.rolling import RollingRestart, Target


@command(
    "run",
    "",
    "Move every member to another version, one at a time, and wait for each",
    """\
First everything is checked as by `kvorum upgrade check`, and a backup is taken. Then you are told
which member is next: exchange its program and start it on the same data. With --with a command does
that; it finds the name of the member in $MEMBER. With --here this command does it for the
processes, units of systemd and static Pods of this machine, and undoes it if a member fails.

If it is broken off, give the same command again. Until the last member has moved, --to with the old
version leads back.

  kvorum upgrade run --to=3.6
  kvorum upgrade run --to=3.6 --here --program=/opt/etcd-3.6/etcd
  kvorum upgrade run --to=3.6 --with='ssh $MEMBER systemctl restart etcd'
""",
    words_count=0,
)
@connection_flags
@dry_run_flag
@to_flag
@rolling.rolling_flags
def run(call: Call) -> None:
    with cleaning_up():
        run_operation(call, _run)


async def _run(operation: Operation) -> None:
    call, client = operation.call, operation.client
    rolling.check_flags(call)
    view = await look(client)
    view.require_one_cluster()
    version, findings = await findings_of(operation, view)
    target, pending = Target(version), members_to_move(view, version)
    for one in findings:
        operation.say(one.text)
    if pending and any(one.blocks for one in findings):
        operation.refuse(f"the cluster cannot move to {target} now", "see what BLOCKS above")
    here = rolling.plan_here(call, view, pending, target)
    if operation.dry_run:
        rolling.show_plan(operation, version.short, pending, here)
        return
    if pending:
        await rolling.back_up(operation, pending, version.short)
    exchange = partial(_exchange, operation, view, target)
    view = await RollingRestart(client, target, exchange, operation.say, rolling.wait_s(call)).run()
    operation.result({"moved": [one.label for one in pending], **document_of(view)}, text_of(view))


async def _exchange(
    operation: Operation, view: ClusterView, target: Target, member: MemberView
) -> Swap | None:
    # Prepared anew: the member may have restarted meanwhile.
    if swap := rolling.swap_of(operation.call, view, member, target):
        operation.say(f"  it runs here: this command will {swap.text}")
        swap.forth()
    elif given := operation.call.text("with"):
        await rolling.run_command(given, member, target)
    elif is_kvorum(command_line_of(await operation.http_get(member.endpoint, "/debug/vars"))):
        flag = f"--emulated-version={target.version.short}"
        operation.say(f"  it is a member of Kvorum: start the same program with {flag}")
    return swap
