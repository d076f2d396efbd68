"""What `kvorum upgrade run` and `kvorum migrate` share: flags, the backup, the restarts."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from pathlib import Path

from kvorum.cli.etcdctl.commands.snapshot_file import SnapshotFile
from kvorum.cli.kvorum.runner import Operation, OwnerT
from kvorum.cli.shared.cobra import Call, flag
from kvorum.cli.shared.pflag import BOOL, DURATION, PATH, STRING
from kvorum.cli.shared.stdio import STDERR
from kvorum.clock import unix_ms
from kvorum.errors import ConfigError
from kvorum.golang.text import format_duration
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.errors import OperationError
from kvorum.ops.upgrade.process_lookup import process_of
from kvorum.ops.upgrade.replace_binary import MANIFEST, Swap, Wanted, prepare
from kvorum.ops.upgrade.rolling import Target

NS = 1_000_000_000
WAIT_NS = 600 * NS

_FLAGS = (
    flag("with", STRING, "", "command that exchanges the program of $MEMBER and starts it"),
    flag("here", BOOL, False, "exchange the members that run on this machine"),
    flag("program", PATH, "", "with --here: the new etcd, for processes and systemd units"),
    flag("image", STRING, "", "with --here: the new image, for a static Pod"),
    flag("manifest", PATH, "", "with --here: the file of the static Pod  [default: kubeadm's]"),
    flag("backup", PATH, "", "file for the backup  [default: before-TARGET.db]"),
    flag("wait", DURATION, WAIT_NS, "how long a member may take to be healthy  [default: 10m]"),
)


def rolling_flags(owner: OwnerT) -> OwnerT:
    """Decorator for a command that restarts every member."""
    for one in reversed(_FLAGS):
        owner = one(owner)
    return owner


def check_flags(call: Call) -> None:
    if not call.on("here") and any(map(call.text, ("program", "image", "manifest"))):
        raise ConfigError("--program, --image and --manifest need --here")
    if call.text("manifest") and not Path(call.text("manifest")).is_file():
        raise ConfigError(f"--manifest {call.text('manifest')}: there is no such file")
    directory = Path(call.text("backup")).absolute().parent
    if call.text("backup") and not (directory.is_dir() and os.access(directory, os.W_OK)):
        raise ConfigError(f"--backup: {directory} is not a writable directory")


def wait_s(call: Call) -> float:
    return call.number("wait") / NS


def swap_of(call: Call, view: ClusterView, member: MemberView, target: Target) -> Swap | None:
    """How this command exchanges a member; None: somebody else does."""
    if not call.on("here") or (process := process_of(view.id, member.id)) is None:
        return None
    manifest = Path(call.text("manifest") or MANIFEST)
    program, image = call.text("program"), call.text("image")
    return prepare(process, Wanted(target.version, program, image, manifest, target.implementation))


def plan_here(
    call: Call, view: ClusterView, pending: Sequence[MemberView], target: Target
) -> dict[str, str]:
    """Return what --here would do, by member. Raises ConfigError if that is nothing."""
    here = {one.label: swap.text for one in pending if (swap := swap_of(call, view, one, target))}
    if call.on("here") and pending and not here:
        raise ConfigError(
            f"--here finds no process of {', '.join(one.label for one in pending)}; give the"
            f" command on the machine of {pending[0].label}, as root or as the member's user"
        )
    return here


def show_plan(
    operation: Operation, to: str, pending: Sequence[MemberView], here: dict[str, str]
) -> None:
    """Print the result of --dry-run."""
    moving = [one.label for one in pending]
    lines = [f"would move {', '.join(moving)}" if moving else "there is nothing to do"]
    lines += [f"{label}: would {text}" for label, text in here.items()]
    operation.result({"to": to, "members": moving, "here": here}, "\n".join(lines))


async def run_command(text: str, member: MemberView, target: Target) -> None:
    """Run the command of --with for one member."""
    process = await asyncio.create_subprocess_shell(
        text,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=STDERR,  # ours has the result alone
        env={**os.environ, "MEMBER": member.name, "VERSION": target.version.short},
    )
    code = await process.wait()
    if code != 0:
        raise OperationError(f"the command of --with ended with {code} for {member.name}")


async def back_up(operation: Operation, pending: Sequence[MemberView], to: str) -> None:
    """Save a snapshot of a member that has not moved yet, so that its program can restore it."""
    path = _free_path(operation, Path(operation.call.text("backup") or f"before-{to}.db"))
    source = next(one for one in pending if one.endpoint)  # the leader is the last of them
    operation.say(f"back up {source.label} into {path}")
    with SnapshotFile(str(path)) as file:
        async for part in operation.client.maintenance.snapshot(source.endpoint):
            file.write(part.blob)
        file.finish()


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
