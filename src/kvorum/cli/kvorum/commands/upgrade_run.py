"""`kvorum upgrade run`: leads through the upgrade of a cluster, or does it."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from kvorum.cli.etcdctl.commands.snapshot_file import SnapshotFile
from kvorum.cli.kvorum.commands.member import document_of, text_of
from kvorum.cli.kvorum.commands.upgrade import findings_of, to_flag
from kvorum.cli.kvorum.operation import Operation, connection_flags, dry_run_flag, run_operation
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.interrupts import cleaning_up
from kvorum.cli.shared.pflag import BOOL, DURATION, PATH, STRING
from kvorum.cli.shared.stdio import STDERR
from kvorum.clock import unix_ms
from kvorum.errors import ConfigError
from kvorum.golang.text import format_duration
from kvorum.ops.exchanging import MANIFEST, Swap, Wanted, prepare
from kvorum.ops.outcome import OperationError
from kvorum.ops.processes import process_of
from kvorum.ops.upgrade import command_line_of, is_kvorum, members_to_move
from kvorum.ops.upgrading import Undo, move_all
from kvorum.ops.view import ClusterView, MemberView, look
from kvorum.proto.versions import Version

NS = 1_000_000_000
WAIT_NS = 600 * NS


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
@flag("with", STRING, "", "command that exchanges the program of $MEMBER and starts it")
@flag("here", BOOL, False, "exchange the members that run on this machine")
@flag("program", PATH, "", "with --here: the new etcd, for processes and units of stock etcd")
@flag("image", STRING, "", "with --here: the new image, for a static Pod of stock etcd")
@flag("manifest", PATH, "", "with --here: the file of the static Pod  [default: kubeadm's]")
@flag("backup", PATH, "", "file for the backup  [default: before-VERSION.db]")
@flag("wait", DURATION, WAIT_NS, "how long a member may take to be well again  [default: 10m]")
def run(call: Call) -> None:
    with cleaning_up():
        run_operation(call, _run)


async def _run(operation: Operation) -> None:
    call, client = operation.call, operation.client
    if not call.on("here") and any(map(call.text, ("program", "image", "manifest"))):
        raise ConfigError("--program, --image and --manifest need --here")
    view = await look(client)
    view.require_one_cluster()
    target, findings = await findings_of(operation, view)
    moving = [one.label for one in members_to_move(view, target)]
    for one in findings:
        operation.say(one.text)
    if moving and any(one.blocks for one in findings):
        operation.refuse(f"the cluster cannot move to {target.short} now", "see what BLOCKS above")
    here = {
        one.label: swap.text
        for one in members_to_move(view, target)
        if (swap := _swap_of(call, view, one, target))
    }
    if call.on("here") and moving and not here:
        raise ConfigError(
            f"--here finds no process of {', '.join(moving)}; give the command on the machine of"
            f" {moving[0]}, as root or as the member's user"
        )
    if operation.dry_run:
        lines = [f"would move {', '.join(moving)}"]
        lines += [f"{label}: would {text}" for label, text in here.items()]
        operation.result({"to": target.short, "members": moving, "here": here}, "\n".join(lines))
        return

    async def exchange(member: MemberView) -> Undo | None:
        if swap := _swap_of(call, view, member, target):  # anew: it may have restarted meanwhile
            operation.say(f"  it runs here: this command will {swap.text}")
            swap.forth()
            return swap.back
        if given := call.text("with"):
            await _run_command(given, member)
        elif is_kvorum(command_line_of(await operation.http_get(member.endpoint, "/debug/vars"))):
            flag_text = f"--emulated-version={target.short}"
            operation.say(f"  it is a member of Kvorum: start the same program with {flag_text}")
        return None

    if moving:
        path = Path(call.text("backup") or f"before-{target.short}.db")
        await _back_up(operation, view, target, _free_path(operation, path))
    wait_s = call.number("wait") / NS
    view = await move_all(client, target, exchange, operation.say, wait_s)
    operation.result({"moved": moving, **document_of(view)}, text_of(view))


def _swap_of(call: Call, view: ClusterView, member: MemberView, target: Version) -> Swap | None:
    """How this command exchanges a member; None: somebody else does."""
    if not call.on("here") or (process := process_of(view.id, member.id)) is None:
        return None
    manifest = Path(call.text("manifest") or MANIFEST)
    if call.text("manifest") and not manifest.is_file():
        raise ConfigError(f"--manifest {manifest}: there is no such file")
    return prepare(process, Wanted(target, call.text("program"), call.text("image"), manifest))


async def _run_command(text: str, member: MemberView) -> None:
    process = await asyncio.create_subprocess_shell(
        text,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=STDERR,  # ours has the result alone
        env={**os.environ, "MEMBER": member.name},
    )
    code = await process.wait()
    if code != 0:
        raise OperationError(f"the command of --with ended with {code} for {member.name}")


def _free_path(operation: Operation, wanted: Path) -> Path:
    """Where the backup goes: beside a file of that name, which may be anything, and of any age."""
    path, count = wanted, 1
    while path.exists():
        count += 1
        path = wanted.with_name(f"{wanted.stem}-{count}{wanted.suffix}")
    if path != wanted:
        age = format_duration((unix_ms() // 1000 - int(wanted.stat().st_mtime)) * NS)
        operation.say(f"{wanted} is there already, {age} old: it stays as it is")
    return path


async def _back_up(operation: Operation, view: ClusterView, target: Version, path: Path) -> None:
    """Save a snapshot of a member that has not moved yet, so that its version can restore it."""
    # The leader is the last of them.
    source = next(one for one in members_to_move(view, target) if one.endpoint)
    operation.say(f"back up {source.label} into {path}")
    with SnapshotFile(str(path)) as file:
        async for part in operation.client.maintenance.snapshot(source.endpoint):
            file.write(part.blob)
        file.finish()
