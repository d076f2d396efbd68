"""Builds a snapshot from the surviving data directories of a cluster, Kvorum's or stock etcd's.

The directory with the most recent Raft log is used. A copy of it is started as a single-member
cluster, so that entries that exist only in the WAL are applied too. The originals are not changed.

That member listens only on Unix sockets in a private directory, and is called in-process, which
needs no credentials.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from kvorum.datadir.stopped import StoppedMember
from kvorum.embed import Config, Member
from kvorum.logs.logger import NO_LOG
from kvorum.ops.errors import ProgressCallback
from kvorum.ops.recovery.quorum import most_recent, read_survivors
from kvorum.proto.versions import DEFAULT_SERVER_VERSION, Version, parse_version


def snapshot_of_newest(
    data_dirs: Sequence[Path],
    directory: Path,
    report_progress: ProgressCallback,
    wal_dirs: Sequence[Path] = (),
) -> Path:
    """Write the latest state of the data directories to a snapshot file in `directory`.

    `wal_dirs` is empty, or has the WAL directory of each data directory, in the same order.

    Raises:
        ConfigError: a directory is in use, or is not a data directory.
        CorruptionError: a directory is corrupt; omit it.
    """
    survivors = read_survivors(data_dirs, wal_dirs)
    chosen = most_recent(survivors)
    for survivor in survivors:
        end = (
            f"{survivor.data_dir} ends at Raft index {survivor.last_index}, term "
            f"{survivor.last_term}"
        )
        report_progress(f"{end}: using it" if survivor is chosen else end)
    copy = directory / "survivor"
    with StoppedMember(chosen.data_dir):
        chosen.copy_member_to(copy)
    snapshot = directory / "survivor.db"
    version = max(DEFAULT_SERVER_VERSION, parse_version(chosen.cluster_version))
    with TemporaryDirectory() as sockets:  # the path of `directory` may be too long for a socket
        asyncio.run(_save(copy, snapshot, version, sockets))
    shutil.rmtree(copy)
    return snapshot


async def _save(data_dir: Path, snapshot: Path, version: Version, sockets: str) -> None:
    config = Config(
        data_dir=str(data_dir),
        emulated_version=version.short,
        force_new_cluster=True,
        listen_client_urls=(f"unix://{sockets}/clients",),
        listen_peer_urls=(f"unix://{sockets}/peers",),
    )
    async with Member(config, NO_LOG) as member:
        source = await member.server.api.snapshot()
        try:
            with snapshot.open("xb") as file:
                while chunk := await source.read():
                    file.write(chunk)
                file.write(source.digest)
        finally:
            await source.close()
