"""Recovery from permanent quorum loss: the most up-to-date survivor becomes a new cluster.

It works offline, on the survivor's data directory. The member is then started as usual, and others
join it. A directory in stock etcd's format keeps that format.

    1. The directory and its WAL are copied to `DIR.recovering`. While that exists, the recovery is
        incomplete.
    2. A temporary member applies the WAL and removes the others, as `--force-new-cluster` does.
    3. The member gets a new ID (`datadir.member_id`).
    4. The directory is verified against the copy, which is then renamed to `DIR.before-recovery-1`.

After an interruption, the recovery resumes from step 1 or 2.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import shutil
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from kvorum.cluster.member import Member
from kvorum.datadir.baseline import Baseline, Identity, verify_result
from kvorum.datadir.export_etcd import export_to_etcd
from kvorum.datadir.member_id import replace_member_id
from kvorum.datadir.ownership import chown_to_member
from kvorum.dialing import dial_tcp
from kvorum.durable import fsync_directory
from kvorum.errors import KvorumError
from kvorum.logs.logger import NO_LOG
from kvorum.ops.errors import OperationError, ProgressCallback, RefusedError
from kvorum.ops.recovery.survivor import Survivor, replay, run_temporary_member
from kvorum.proto.versions import NEWEST_STOCK, parse_version
from kvorum.storage.bbolt import is_bolt

CONNECT_TIMEOUT_S = 3.0


@dataclass(frozen=True, slots=True)
class Recovered:
    """The verified result of a recovery."""

    baseline: Baseline
    identity: Identity
    copy: Path
    """The original directory."""
    removed: tuple[Member, ...]


def check_format(survivor: Survivor) -> None:
    """Raise RefusedError if the directory could not be exported to stock etcd's format again."""
    is_stock = is_bolt(survivor.data_dir / "member" / "snap" / "db")
    if is_stock and parse_version(survivor.cluster_version) > NEWEST_STOCK:
        raise RefusedError(
            f"Kvorum cannot write a directory for stock etcd {survivor.cluster_version}",
            f"copy {survivor.data_dir}, and start its member once with --force-new-cluster",
        )


async def check_others_stopped(survivor: Survivor) -> None:
    """Raise RefusedError if another member is running: two clusters would share one ID.

    A member without quorum may not respond to clients, but it still listens on its peer URLs.
    """
    urls = [(member, url) for member in survivor.others for url in member.peer_urls]
    listening = await asyncio.gather(*(_is_listening(url) for _, url in urls))
    running = [
        f"{one.name} ({url})"
        for (one, url), is_listening in zip(urls, listening, strict=True)
        if is_listening
    ]
    if running:
        raise RefusedError(
            f"still running: {', '.join(running)}. There would be two clusters with the same id",
            "if a quorum can be restarted, do that, and no data is lost. Otherwise stop all "
            "members first",
        )


async def _is_listening(peer_url: str) -> bool:
    """Return whether a URL accepts TCP connections."""
    parts = urlsplit(peer_url)
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            sock = await dial_tcp(parts.hostname or "", parts.port or 0)
    except (OSError, TimeoutError):
        return False
    sock.close()
    return True


def force_new_cluster(
    survivor: Survivor, report_progress: ProgressCallback, peers: Iterable[Survivor] = ()
) -> Recovered:
    """Turn the directory into a single-member cluster, and verify it.

    `peers` are the survivors that were not chosen. The result must have their data.

    Raises:
        OperationError: the recovery or its verification failed; the copy is kept.
    """
    data_dir = survivor.data_dir
    copy = data_dir.with_name(f"{data_dir.name}.recovering")
    # An interrupted run leaves Kvorum's format, so the copy decides.
    databases = [directory / "member" / "snap" / "db" for directory in (data_dir, copy)]
    is_stock = any(path.exists() and is_bolt(path) for path in databases)
    if copy.exists() and survivor.has_served_since(Survivor.read(copy)):
        report_progress(f"{copy} is left from an abandoned recovery; it is now {_keep(copy)}")
    if copy.exists():
        report_progress(f"an earlier run was interrupted; {copy} has the original directory")
    else:
        report_progress(f"backing up {data_dir}")
        _copy_atomically(survivor, copy)
    report_progress("removing the other members (etcd --force-new-cluster)")
    try:
        original = Survivor.read(copy)
        baseline, identity = _recover(survivor, original, peers, is_stock=is_stock)
    except RefusedError as error:
        raise OperationError(
            f"{data_dir} is not recovered: {error}\nIt was changed; the original is in {copy}"
        ) from error
    except (KvorumError, OSError) as error:
        raise OperationError(
            f"{data_dir} is not recovered: {error}\nThe original is in {copy}. Run the command "
            "again, or put the original back and start its member once with --force-new-cluster"
        ) from error
    finally:
        chown_to_member((data_dir / "member" / "snap").resolve(), survivor.wal_dir, copy)
    return Recovered(baseline, identity, _keep(copy), original.others)


def _recover(
    survivor: Survivor, original: Survivor, peers: Iterable[Survivor], *, is_stock: bool
) -> tuple[Baseline, Identity]:
    data_dir, wal_dir = survivor.data_dir, survivor.wal_dir
    baseline = replay(survivor, original, peers)
    member = replace_member_id(data_dir, wal_dir, 1 + secrets.randbits(63))
    run_temporary_member(survivor)
    if is_stock:
        export_to_etcd(data_dir, wal_dir, None, force=False, log=NO_LOG, progress=None)
    identity = Identity.of(
        original.cluster_id, member.id, [member], "bbolt" if is_stock else "lmdb"
    )
    if problems := verify_result(data_dir, wal_dir, baseline, identity):
        raise OperationError("; ".join(problems))
    return baseline, identity


def _keep(copy: Path) -> Path:
    """Rename the copy to its final name."""
    number = 1
    while (kept := copy.with_suffix(f".before-recovery-{number}")).exists():
        number += 1
    copy.rename(kept)
    fsync_directory(kept.parent)
    return kept


def _copy_atomically(survivor: Survivor, target: Path) -> None:
    """Copy a data directory atomically."""
    partial = target.with_name(f"{target.name}.partial")
    shutil.rmtree(partial, ignore_errors=True)
    try:
        shutil.copytree(
            survivor.data_dir,
            partial,
            symlinks=True,
            ignore=lambda directory, _: ["member"] if Path(directory) == survivor.data_dir else [],
        )
        survivor.copy_member_to(partial)
        _fsync_tree(partial)  # the original is changed next
    except (OSError, shutil.Error) as error:
        shutil.rmtree(partial, ignore_errors=True)
        raise OperationError(
            f"{survivor.data_dir} cannot be copied, and nothing was changed: {error}"
        ) from None
    partial.rename(target)
    fsync_directory(target.parent)


def _fsync_tree(top: Path) -> None:
    for directory, _, names in os.walk(top):
        for path in (Path(directory, name) for name in names):
            if not path.is_symlink():
                with path.open("rb") as file:
                    os.fsync(file.fileno())
        fsync_directory(Path(directory))
