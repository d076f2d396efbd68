"""Stages the data directory of a new cluster's first member: empty, restored or recovered."""

import asyncio
import os
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from kvorum.clock import unix_ms
from kvorum.cluster.bootstrap import bootstrap
from kvorum.datadir import amend
from kvorum.datadir.restore import RestoreOptions, restore
from kvorum.logs.logger import NO_LOG
from kvorum.ops.errors import OperationError
from kvorum.ops.pod import volume
from kvorum.ops.pod.facts import Ids
from kvorum.ops.pod.settings import PodSettings
from kvorum.ops.recovery.restore import successor_revision
from kvorum.storage import Backend

RESTORE_SECRET: Final = Path("/etc/etcd/restore")
"""Where the chart mounts `restore.envSecret`, whose keys are variables for the restore alone."""
RESTORE_RETRY_S: Final = 5.0
REVISION_EPOCH_MS: Final = 1_577_836_800_000
REVISIONS_PER_MS: Final = 100
"""More than a cluster can write. Counted from 2020, a revision has 14 digits until 2051.

Lua's JSON encoder rounds a longer number, so a client such as APISIX would watch from another one.
"""
_RESTORE_FAILED: Final = (
    "the restore has failed. If its error asks for a flag, put that into restore.extraArgs, and"
    " delete this Pod"
)


async def stage_cluster(
    pod: PodSettings, record_version: str, command: Sequence[str], *, has_predecessor: bool
) -> Ids:
    """Create `staged` with a restore command, or without data if there is none."""
    # A write of the record that has timed out may still land, so the next attempt must get the same
    # ID. But it must not take over a directory that was made from other values.
    token = record_version + pod.values_hash
    cluster = bootstrap({pod.name: (pod.peer_url,)}, token)
    ids = Ids(cluster.cluster_id, cluster.members[0].id)
    staged, scratch = pod.directories.staged, pod.directories.scratch
    if volume.read_ids(staged) == ids:
        _set_root_password(pod, staged)  # the Secret may have changed since
        return ids
    volume.move(staged, scratch)
    volume.check_writable(scratch)
    needs_bump = bool(command) or has_predecessor
    if command:
        await _run_restore(pod, command, token)
    elif needs_bump or pod.read_root_password:
        _restore_empty_database(pod, token)
    else:
        volume.create(scratch, ids, cluster)
    database = volume.database_of(scratch)
    if needs_bump:  # clients may have seen later revisions, and must resynchronize
        amend.bump_revision_to(database, _first_revision(amend.read_revision(database)))
    _set_root_password(pod, scratch)
    volume.move(scratch, staged)
    return ids


def _set_root_password(pod: PodSettings, data_dir: Path) -> None:
    if pod.read_root_password:
        amend.enable_auth(volume.database_of(data_dir), pod.read_root_password().encode())


def _first_revision(revision: int) -> int:
    """Return a revision by the clock. Data that is ahead of it gets that of `kvorum restore`."""
    now = (unix_ms() - REVISION_EPOCH_MS) * REVISIONS_PER_MS
    return now if now > revision else successor_revision(revision)


async def _run_restore(pod: PodSettings, command: Sequence[str], token: str) -> None:
    files = [path for path in RESTORE_SECRET.glob("*") if path.is_file()]
    secret = {path.name: os.fsdecode(path.read_bytes()) for path in files}
    variables = {name: value for name, value in secret.items() if "\0" not in value}
    process = await asyncio.create_subprocess_exec(
        *command,
        f"--data-dir={pod.directories.scratch}",
        f"--name={pod.name}",
        f"--initial-cluster={pod.name}={pod.peer_url}",
        f"--initial-advertise-peer-urls={pod.peer_url}",
        f"--initial-cluster-token={token}",
        # A bump in the values is relative, and could overtake the clock.
        "--bump-revision=0",
        "--mark-compacted=false",
        env={**variables, **os.environ},
    )
    if await process.wait():
        await asyncio.sleep(RESTORE_RETRY_S)
        raise OperationError(
            _RESTORE_FAILED if command == pod.restore_command else "the restore has failed"
        )


def _restore_empty_database(pod: PodSettings, token: str) -> None:
    with TemporaryDirectory() as work:
        empty = Path(work, "db")
        Backend.open(empty).close()
        options = RestoreOptions(
            snapshot=empty,
            data_dir=pod.directories.scratch,
            name=pod.name,
            initial_cluster=f"{pod.name}={pod.peer_url}",
            initial_advertise_peer_urls=pod.peer_url,
            initial_cluster_token=token,
        )
        restore(options, NO_LOG)
