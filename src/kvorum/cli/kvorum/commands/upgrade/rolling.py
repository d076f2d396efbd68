"""The flags, journal, backup and restarts shared by `kvorum upgrade run` and `kvorum migrate`."""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from kvorum.cli.etcdctl.commands.snapshot_file import SnapshotFile
from kvorum.cli.kvorum.runner import Operation, OwnerT
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import BOOL, DURATION, PATH, STRING
from kvorum.clock import unix_ms
from kvorum.errors import ConfigError, WireError
from kvorum.golang.text import format_duration
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.command_line import command_line_of
from kvorum.ops.legacy import with_legacy_fields
from kvorum.ops.upgrade.image import Unchecked, check_image
from kvorum.ops.upgrade.journal import Journal, open_journal
from kvorum.ops.upgrade.pod_watch import KUBEADM_WAIT_S
from kvorum.ops.upgrade.preflight import Finding
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.ops.upgrade.replace_binary import MANIFEST, TargetBinary, prepare
from kvorum.ops.upgrade.restart_safety import Need, check_disk_space, check_restart
from kvorum.ops.upgrade.rolling import RollingRestart
from kvorum.ops.upgrade.swaps import BinarySwap, command_swap, manual_swap
from kvorum.ops.upgrade.target import Target
from kvorum.proto.versions import Version, parse_version

NS = 1_000_000_000
WAIT_NS = 2 * int(KUBEADM_WAIT_S) * NS
"""As long as kubeadm waits for a static Pod, and as much again to convert its database."""
NOT_CHECKED = 4
"""The exit code of a dry run that has found no blocker, but could not make every check."""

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
    flag("wait", DURATION, WAIT_NS, "timeout for a pull, a restart, and health  [default: 10m]"),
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


@asynccontextmanager
async def resumed(operation: Operation) -> AsyncIterator[RollingRestart]:
    """Yield the cluster's rolling restart, once the members of an interrupted one are up."""
    call, client = operation.call, operation.client
    check_flags(call)
    cluster_id, unreachable = 0, None
    try:
        cluster_id = (await client.cluster.member_list(linearizable=False)).header.cluster_id
    except WireError as error:
        unreachable = error

    async def cluster_version_at(endpoint: str) -> Version | None:
        with suppress(ValueError, LookupError, TypeError, ConfigError):
            document = json.loads(await operation.http_get(endpoint, "/version"))
            return parse_version(document["etcdcluster"]).cluster
        return None

    def is_wanted(target: Target) -> bool:
        to = call.get_str("to")
        return to in {"", target.implementation} or to.startswith(target.version.short)

    with open_journal(cluster_id, client.endpoints, _backup_path(call, "").parent) as journal:
        if unreachable is not None and (operation.dry_run or not journal.entries):
            raise unreachable
        wait_s = call.get_int("wait") / NS
        restart = RollingRestart(
            client, journal, operation.report_progress, wait_s, cluster_version_at
        )
        if not operation.dry_run:
            await restart.resume(is_wanted, local=call.get_bool("local"))
        elif journal.entries:
            operation.report_progress(f"would resume the interrupted run in {journal.path}")
        yield restart


async def check_restarts(
    operation: Operation,
    view: ClusterView,
    pending: Sequence[MemberView],
    journal: Journal | None = None,
    to: str = "",
    needs: Sequence[Need] = (),
) -> list[Finding]:
    """Return what makes it dangerous to restart `pending`.

    With the `journal` of a run, its backup and its other `needs` must fit on their devices.
    """
    findings: list[Finding] = []
    reached = [member for member in pending if member.status is not None]
    is_local = bool(operation.call.flag_set.values.get("local"))
    for member in reached:
        process = find_process(view.id, member.id)
        args = await command_line_at(operation, member) or (process.args() if process else [])
        keeps_directory = is_local and process is not None
        findings += check_restart(member.label, args, process, keeps_directory=keeps_directory)
    if journal and reached and not (journal.entries and _own_backup(operation.call, journal, to)):
        size = max(member.status.dbSize for member in reached if member.status)
        needs = [*needs, Need("--backup", _backup_path(operation.call, to).parent, size)]
    return [*findings, *check_disk_space(needs)]


async def command_line_at(operation: Operation, member: MemberView) -> list[str]:
    return command_line_of(await operation.http_get(member.endpoint, "/debug/vars"))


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


@dataclass(frozen=True, slots=True)
class LocalPlan:
    """What --local would do."""

    steps: dict[str, str]
    """By member."""
    unchecked: list[Finding]

    def verdict(self, suffix: str = "") -> str:
        if self.unchecked:
            return f"the preflight found no blocker{suffix}, but could not check the image"
        return f"the preflight checks passed{suffix}"


def plan_local(
    operation: Operation, view: ClusterView, pending: Sequence[MemberView], target: Target
) -> LocalPlan:
    """Plan the restarts of --local, and check the images of Pods.

    Raises:
        ConfigError: it finds no member.
        RefusedError: an image is wrong, or cannot be pulled.
    """
    call = operation.call
    swaps = {
        member.label: swap
        for member in pending
        if (swap := prepare_swap(call, view, member, target))
    }
    if call.get_bool("local") and pending and not swaps:
        raise ConfigError(
            f"--local found no process of {', '.join(one.label for one in pending)}; run the "
            f"command on the machine of {pending[0].label}, as root or as the member's user"
        )
    wait_s = call.get_int("wait") / NS
    if wait_s < KUBEADM_WAIT_S and any(swap.is_pod for swap in swaps.values()):
        operation.report_progress(
            f"note: a --wait of {wait_s:g} s may roll back a good Pod; kubeadm gives the kubelet"
            f" {KUBEADM_WAIT_S:g} s"
        )
    pull_s_max = None if operation.dry_run else wait_s
    findings = [
        finding
        for label, swap in swaps.items()
        if swap.image
        for finding in check_image(label, swap.image, operation.report_progress, pull_s_max)
    ]
    for finding in findings:
        operation.report_progress(finding.text)
    if any(finding.blocks for finding in findings):
        operation.refuse(f"a Pod cannot run {target} from this image", "resolve the blockers above")
    return LocalPlan(
        {label: swap.text for label, swap in swaps.items()},
        [finding for finding in findings if isinstance(finding, Unchecked)],
    )


def show_plan(
    operation: Operation, to: str, pending: Sequence[MemberView], local: LocalPlan
) -> None:
    """Print the result of --dry-run. Raises CommandError if a check could not be made."""
    moving = [member.label for member in pending]
    lines = [f"would restart {', '.join(moving)}" if moving else "there is nothing to do"]
    lines += [f"{label}: would {text}" for label, text in local.steps.items()]
    unchecked = [finding.problem for finding in local.unchecked]
    document = {"to": to, "members": moving, "local": local.steps, "unchecked": unchecked}
    operation.result(with_legacy_fields(document, local="here"), "\n".join(lines))
    if unchecked:
        raise CommandError(NOT_CHECKED, None)


def announce_restart(
    operation: Operation, member: MemberView, target: Target, swap: BinarySwap | None, hint: str
) -> BinarySwap:
    """Return the restart by `swap` or --restart-command, or prompt the operator with `hint`."""
    report, command = operation.report_progress, operation.call.get_str("restart-command")
    if swap is None and not command:
        report(f"{member.label}: stop it, and start {target} on the same data")
        if hint:
            report(f"  {hint}")
        return manual_swap()
    report(f"{member.label}: restarting it with {target} on the same data")
    if swap is None:
        variables = {"MEMBER": member.name, "VERSION": target.version.short}
        return command_swap(command, member.name, variables)
    report(f"  local member: will {swap.text}")
    return swap


async def back_up(
    operation: Operation, journal: Journal, pending: Sequence[MemberView], to: str
) -> None:
    """Save a snapshot from a member that still runs the old binary, which can then restore it.

    A resumed run keeps its snapshot, or replaces it if no member has changed yet.
    """
    journal.lock()
    requested, own = _backup_path(operation.call, to), _own_backup(operation.call, journal, to)
    if own and journal.entries:
        operation.report_progress(f"{own} is the snapshot from before the interrupted run")
        return
    path = own or _free_path(operation, requested)
    source = next(member for member in pending if member.endpoint)  # the leader comes last
    operation.report_progress(f"saving a snapshot of {source.label} to {path}")
    with SnapshotFile(str(path)) as file:
        async for part in operation.client.maintenance.snapshot(source.endpoint):
            file.write(part.blob)
        file.finish()
    mtime_ns = path.stat().st_mtime_ns
    journal.backup = {"for": [to, str(requested)], "path": str(path), "mtime_ns": mtime_ns}
    journal.save()


def _backup_path(call: Context, to: str) -> Path:
    return Path(call.get_str("backup") or f"before-{to}.db").absolute()


def _own_backup(call: Context, journal: Journal, to: str) -> Path | None:
    """Return the snapshot that an earlier run with the same target has saved, if it is intact."""
    if journal.backup.get("for") == [to, str(_backup_path(call, to))]:
        path = Path(journal.backup["path"])
        if path.exists() and path.stat().st_mtime_ns == journal.backup["mtime_ns"]:
            return path
    return None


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
