"""A snapshot from the data directories that a lost cluster has left, ours or stock's.

The one with the newest log counts. A copy of it is started as a cluster of one, so that what stands
only in the log is applied too. The directories themselves are not changed.

That member listens only in a private folder, and we ask it from inside, which needs no password.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from kvorum.datadir.stopped import StoppedMember
from kvorum.embed import Config, Member
from kvorum.ops.backup.full import QUIET
from kvorum.ops.errors import Say
from kvorum.ops.recovery.quorum import newest, read_survivors
from kvorum.proto.versions import DEFAULT_SERVER_VERSION, Version, parse_version


def snapshot_of_newest(
    data_dirs: Sequence[Path], folder: Path, say: Say, wal_dirs: Sequence[Path] = ()
) -> Path:
    """Write the newest state of some data directories into a snapshot file in `folder`.

    `wal_dirs` is empty, or has the WAL directory of each data directory, in the same order.

    Raises:
        ConfigError: a member runs on one, or it is no data directory.
        CorruptionError: one is damaged; leave it out.
    """
    survivors = read_survivors(data_dirs, wal_dirs)
    chosen = newest(survivors)
    for one in survivors:
        end = f"{one.data_dir} ends at entry {one.last_index} of term {one.last_term}"
        say(f"{end}, and is taken" if one is chosen else end)
    copy = folder / "survivor"
    with StoppedMember(chosen.data_dir):
        chosen.copy_member_to(copy)
    snapshot = folder / "survivor.db"
    version = max(DEFAULT_SERVER_VERSION, parse_version(chosen.cluster_version))
    with TemporaryDirectory() as sockets:  # the path of `folder` may be too long for a socket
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
    async with Member(config, QUIET) as member:
        source = await member.server.api.snapshot()
        try:
            with snapshot.open("xb") as file:
                while piece := await source.read():
                    file.write(piece)
                file.write(source.digest)
        finally:
            await source.close()
