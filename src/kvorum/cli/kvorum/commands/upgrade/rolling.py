"""Flags, the backup and the restarts shared by `kvorum upgrade run` and `kvorum migrate`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from pathlib import Path

from kvorum.cli.etcdctl.commands.snapshot_file import SnapshotFile
from kvorum.cli.kvorum.runner import Operation, OwnerT
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.pflag import BOOL, DURATION, PATH, STRING
from kvorum.cli.shared.stdio import STDERR
from kvorum.clock import unix_ms
from kvorum.errors import ConfigError
from kvorum.golang.text import format_duration
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.errors import OperationError
from kvorum.ops.legacy import with_legacy_fields
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.ops.upgrade.replace_binary import MANIFEST, BinarySwap, TargetBinary, prepare
from kvorum.ops.upgrade.rolling import Target

NS = 1_000_000_000
WAIT_NS = 600 * NS

_FLAGS = (
    flag(
        "restart-command",
        STRING,
        "",
        "shell command that replaces the binary of $MEMBER and restarts it",
        aliases=("with",),
    ),
    flag("local", BOOL, False, "restart the members that run on this machine", aliases=("here",)),
    flag(
        "binary",
        PATH,
        "",
        "with --local: the new etcd binary, for processes and systemd units",
        aliases=("program",),
    ),
    flag("image", STRING, "", "with --local: the new image, for a static Pod"),
    flag("manifest", PATH, "", "with --local: the static Pod's manifest  [default: kubeadm's]"),
    flag("backup", PATH, "", "file for the backup  [default: before-TARGET.db]"),
    flag("wait", DURATION, WAIT_NS, "timeout for a member to become healthy  [default: 10m]"),
)


def rolling_flags(owner: OwnerT) -> OwnerT:
    """Add the flags of a rolling restart to a command."""
    for add_flag in reversed(_FLAGS):
        owner = add_flag(owner)
    return owner


def check_flags(call: Context) -> None:
    if not call.get_bool("local") and any(map(call.get_str, ("binary", "image", "manifest"))):
        raise ConfigError("--binary, --image and --manifest need --local")
    if call.get_str("manifest") and not Path(call.get_str("manifest")).is_file():
        raise ConfigError(f"--manifest {call.get_str('manifest')}: no such file")
    directory = Path(call.get_str("backup")).absolute().parent
    if call.get_str("backup") and not (directory.is_dir() and os.access(directory, os.W_OK)):
        raise ConfigError(f"--backup: {directory} is not a writable directory")


def wait_s(call: Context) -> float:
    return call.get_int("wait") / NS


def prepare_swap(
    call: Context, view: ClusterView, member: MemberView, target: Target
) -> BinarySwap | None:
    """Prepare the binary replacement of a local member; None if it is not restarted from here."""
    if not call.get_bool("local") or (process := find_process(view.id, member.id)) is None:
        return None
    manifest = Path(call.get_str("manifest") or MANIFEST)
    program, image = call.get_str("binary"), call.get_str("image")
    return prepare(
        process, TargetBinary(target.version, program, image, manifest, target.implementation)
    )


def plan_local(
    call: Context, view: ClusterView, pending: Sequence[MemberView], target: Target
) -> dict[str, str]:
    """Return what --local would do, by member. Raises ConfigError if it finds no member."""
    local = {
        member.label: swap.text
        for member in pending
        if (swap := prepare_swap(call, view, member, target))
    }
    if call.get_bool("local") and pending and not local:
        raise ConfigError(
            f"--local found no process of {', '.join(one.label for one in pending)}; run the "
            f"command on the machine of {pending[0].label}, as root or as the member's user"
        )
    return local


def show_plan(
    operation: Operation, to: str, pending: Sequence[MemberView], local: dict[str, str]
) -> None:
    """Print the result of --dry-run."""
    moving = [member.label for member in pending]
    lines = [f"would restart {', '.join(moving)}" if moving else "there is nothing to do"]
    lines += [f"{label}: would {text}" for label, text in local.items()]
    document = {"to": to, "members": moving, "local": local}
    operation.result(with_legacy_fields(document, local="here"), "\n".join(lines))


async def restart_or_prompt(
    operation: Operation, member: MemberView, target: Target, swap: BinarySwap | None, hint: str
) -> None:
    """Restart a member by `swap` or --restart-command, or else prompt the operator with `hint`."""
    report, command = operation.report_progress, operation.call.get_str("restart-command")
    if swap is None and not command:
        report(f"{member.label}: stop it, and start {target} on the same data")
        if hint:
            report(f"  {hint}")
        return
    report(f"{member.label}: restarting it with {target} on the same data")
    if swap is not None:
        report(f"  local member: will {swap.text}")
        swap.apply()
    else:
        await _run_command(command, member, target)


async def _run_command(text: str, member: MemberView, target: Target) -> None:
    """Run --restart-command for one member."""
    process = await asyncio.create_subprocess_shell(
        text,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=STDERR,  # stdout is reserved for the result
        env={**os.environ, "MEMBER": member.name, "VERSION": target.version.short},
    )
    code = await process.wait()
    if code != 0:
        raise OperationError(f"--restart-command exited with {code} for {member.name}")


async def back_up(operation: Operation, pending: Sequence[MemberView], to: str) -> None:
    """Save a snapshot from a member that still runs the old binary, which can then restore it."""
    path = _free_path(operation, Path(operation.call.get_str("backup") or f"before-{to}.db"))
    source = next(member for member in pending if member.endpoint)  # the leader comes last
    operation.report_progress(f"saving a snapshot of {source.label} to {path}")
    with SnapshotFile(str(path)) as file:
        async for part in operation.client.maintenance.snapshot(source.endpoint):
            file.write(part.blob)
        file.finish()


def _free_path(operation: Operation, requested: Path) -> Path:
    """Return an unused path for the backup. An existing file may be unrelated or stale."""
    path, count = requested, 1
    while path.exists():
        count += 1
        path = requested.with_name(f"{requested.stem}-{count}{requested.suffix}")
    if path != requested:
        age = format_duration((unix_ms() // 1000 - int(requested.stat().st_mtime)) * NS)
        operation.report_progress(f"{requested} already exists ({age} old) and is kept")
    return path
