"""Finds what makes a restart dangerous, although the member runs well now."""

import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from kvorum.errors import ConfigError
from kvorum.golang.text import format_size
from kvorum.ops.node.command_line import flags_of
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.status.invocation import Invocation
from kvorum.ops.upgrade.preflight import PreflightFinding, Unchecked, named
from kvorum.ops.upgrade.process_lookup import Mount, Process, find_process, read_mounts
from kvorum.ops.upgrade.settings import (
    CONFIG_FILE,
    Setting,
    forcing_setting,
    settings_of,
    unit_of,
    unit_settings,
)

_FILES: Final = re.compile(r"(cert|key|ca|crl)-file$")
_EPHEMERAL: Final = {
    "kubernetes.io~empty-dir": "an emptyDir volume",
    "systemd-private-": "a directory of systemd's PrivateTmp",
}
_RESTART_FIRST: Final = "Remove that setting, and restart the member with its current binary"


async def check_restarts(
    invocation: Invocation, view: ClusterView, members: Sequence[MemberView], *, local: bool
) -> list[PreflightFinding]:
    """Return what makes it dangerous to restart `members`, with --local or otherwise."""
    findings: list[PreflightFinding] = []
    for member in (member for member in members if member.status):
        process = find_process(view.id, member.id)
        args = (await invocation.probe(member)).command_line or (process.args() if process else [])
        keeps_directory = local and process is not None
        findings += check_restart(member.label, args, process, keeps_directory=keeps_directory)
    return named("restart", findings)


def check_restart(
    label: str, args: Sequence[str], process: Process | None, *, keeps_directory: bool
) -> Iterator[PreflightFinding]:
    """Yield the findings that make it dangerous to restart a member.

    `args` is its command line, or empty if unknown. `process` is None unless it runs here.
    With `keeps_directory`, it will be restarted in the same working directory.
    """
    try:
        settings = settings_of(args, process)
    except (OSError, ConfigError) as error:
        problem = f"its configuration file cannot be read: {error}"
        yield PreflightFinding(
            label, problem, "Repair the file, because the member reads it again when it restarts"
        )
        return
    on_disk: dict[str, Setting] = {}
    if process and (unit := unit_of(process)):
        try:
            on_disk = unit_settings(*unit)
        except ValueError as error:
            problem = f"{unit[0]} or an environment file cannot be parsed: {str(error).lower()}"
            yield Unchecked(label, problem, "Put the value in double quotes")
    if setting := forcing_setting(settings) or forcing_setting(on_disk):
        problem = f"with {setting.source}, a restart removes all other members"
        # Flags and variables may be taken from the running process, and a file is read again.
        yield PreflightFinding(
            label, problem, "Remove that setting" if setting.is_in_file else _RESTART_FIRST
        )
    name = settings.get("name", Setting("default", source="")).value
    data_dir = settings.get("data-dir", Setting(f"{name}.etcd", "the default data directory"))
    if process is None:
        problem = "it does not run on this machine, so only its command line was checked"
        advice = (
            "Run the check or a dry run on its machine, as root, to cover its variables, its"
            " files and its free disk space"
        )
        yield Unchecked(label, problem, advice)
    else:
        edited = on_disk.get("data-dir") if CONFIG_FILE not in flags_of(args) else None
        if edited and not {*edited.value} & {*"$%"}:  # systemd would expand these
            data_dir = edited
        # The command line of a program that embeds a member has none of its settings.
        if keeps_directory or settings.keys() & {"name", "data-dir", "listen-client-urls"}:
            yield from _check_paths(label, settings, data_dir, process)
    is_known = process is not None or "data-dir" in settings
    if is_known and not keeps_directory and not data_dir.value.startswith("/"):
        problem = f"its data directory {data_dir.value} is a relative path"
        advice = (
            "Restart the member in the same working directory. In any other, it starts without"
            " its data"
        )
        yield PreflightFinding(label, problem, advice, blocks=False)


def _check_paths(
    label: str, settings: Mapping[str, Setting], data_dir: Setting, process: Process
) -> Iterator[PreflightFinding]:
    wal_dir = settings.get("wal-dir", Setting(value="", source=""))
    if not wal_dir.value:
        wal_dir = Setting(f"{data_dir.value}/member/wal", data_dir.source)
    for setting, suffix, ending in ((data_dir, "/member/snap", "/snap/db"), (wal_dir, "", ".wal")):
        configured = process.resolve(setting.value + suffix)
        used = [path.parent for path in process.written(ending)]
        if not any(configured.exists() and configured.samefile(path) for path in used):
            problem = (
                f"{setting.source} ({setting.value}) does not lead to the files that the running"
                " member uses"
            )
            yield PreflightFinding(
                label, problem, "Correct the path, or the member would restart without its data"
            )
            return
        if kind := _ephemeral_storage(process, used[0]):
            problem = f"its data is on {kind}, which a restart discards"
            yield PreflightFinding(label, problem, "Replace the member: `kvorum member replace`")
            return
    for name, setting in settings.items():
        if _FILES.search(name) and setting.value and not process.resolve(setting.value).exists():
            problem = f"{setting.source} names {setting.value}, which no longer exists"
            yield PreflightFinding(
                label,
                problem,
                "Restore the file, because the member reads it again when it restarts",
            )


def _ephemeral_storage(process: Process, path: Path) -> str:
    if (process.directory / "ns/mnt").samefile("/proc/self/ns/mnt"):
        return ""
    inside = Path("/", path.relative_to(process.directory / "root"))
    return ephemeral_mount(read_mounts(process.directory), inside)


def ephemeral_mount(mounts: Sequence[Mount], path: Path) -> str:
    """Return what kind of per-container storage `path` is on; empty if it outlasts a restart."""
    # Of two mounts at one point, the later hides the earlier.
    above = [mount for mount in reversed(mounts) if path.is_relative_to(mount.point)]
    if not above:
        return ""
    mount = max(above, key=lambda mount: len(mount.point.parts))
    if (mount.point, mount.filesystem) == (Path("/"), "overlay"):
        return "the container's writable layer"
    return next((text for mark, text in _EPHEMERAL.items() if mark in str(mount.root)), "")


def check_backup_space(directory: Path, size_bytes: int) -> Iterator[PreflightFinding]:
    """Yield a finding if the snapshot of --backup does not fit into its directory."""
    if (free := shutil.disk_usage(directory).free) < size_bytes:
        yield PreflightFinding(
            "",
            f"{directory} has {format_size(free)} of free disk space",
            f"That file system needs {format_size(size_bytes)} for --backup. Free some space there",
        )
