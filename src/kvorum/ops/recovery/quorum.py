"""Recovery from permanent quorum loss: the most up-to-date survivor becomes a new cluster.

`etcd --force-new-cluster` runs once, offline, on the survivor's data directory. The member is then
started as usual, and others join it. A directory in stock etcd's format keeps that format.

    1. The directory and its WAL are copied to `DIR.recovering`. While that exists, the recovery is
        incomplete.
    2. The member runs with --force-new-cluster until it is the only member, and stops.
    3. The copy is renamed to `DIR.before-recovery-1`.

After an interruption, the recovery resumes from step 1 or 2.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

from kvorum.datadir.dump import dump_bucket, find_wal_directory
from kvorum.datadir.dump_requests import decoded_metadata
from kvorum.datadir.ownership import WAL_SUFFIXES, chown_to_member
from kvorum.datadir.stopped import StoppedMember
from kvorum.durable import fsync_directory
from kvorum.errors import ConfigError
from kvorum.ops.errors import OperationError, ProgressCallback, RefusedError
from kvorum.ops.plural import pluralize
from kvorum.proto.versions import NEWEST_STOCK, parse_version
from kvorum.storage.bbolt import is_bolt
from kvorum.wal import read_wal, valid_snapshot_entries

CONNECT_TIMEOUT_S = 3.0
ANY_PORT = "http://127.0.0.1:0"
NOTICE_BYTES_MAX = 4_096
POLL_S = 0.2
LOG_TAIL_CHARS = 2_000

_PROGRAM = """\
import ctypes, os, signal, sys
ctypes.CDLL(None).prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG: die with the parent
if os.getppid() != int(sys.argv.pop(1)):
    sys.exit("the parent process has already exited")
from kvorum.cli.etcd import main
main()
"""


@dataclass(frozen=True)
class KnownMember:
    """A member as recorded in a survivor's database."""

    id: int
    name: str
    peer_urls: tuple[str, ...]


@dataclass(frozen=True)
class Survivor:
    """The data directory of a stopped member."""

    data_dir: Path
    wal_dir: Path
    """With symbolic links resolved."""
    cluster_id: int
    member_id: int
    last_term: int
    last_index: int
    cluster_version: str
    """The minor version, such as `3.5`."""
    members: tuple[KnownMember, ...]

    @classmethod
    def read(cls, data_dir: Path, wal_dir: Path | None = None) -> Survivor:
        """Read a data directory; `wal_dir` is the member's --wal-dir, if it has one.

        Raises:
            ConfigError: it is not a data directory, or is in use.
            CorruptionError: it is corrupt.
        """
        with StoppedMember(data_dir) as stopped:
            database = stopped.database
        if wal_dir is None and not (data_dir / "member" / "wal").exists():
            raise ConfigError(f"{data_dir} has no WAL; if its member has --wal-dir, pass that too")
        wal_dir = find_wal_directory(wal_dir or data_dir / "member" / "wal").resolve()
        contents = read_wal(wal_dir, valid_snapshot_entries(wal_dir)[-1])
        last = contents.entries[-1] if contents.entries else contents.start
        versions = [
            row.value.decode()
            for row in dump_bucket(database, "cluster")
            if row.key == b"clusterVersion"
        ]
        if not versions:
            raise ConfigError(f"{data_dir}: its cluster has never had a leader")
        members = tuple(
            KnownMember(
                int(row.fields["id"]),
                row.fields.get("name", ""),
                tuple(row.fields.get("peerURLs", ())),
            )
            for row in dump_bucket(database, "members")
        )
        short = ".".join(versions[0].split(".")[:2])
        metadata = decoded_metadata(contents.metadata)
        ids = metadata["cluster_id"], metadata["node_id"]
        return cls(data_dir, wal_dir, *ids, last.term, last.index, short, members)

    def copy_member_to(self, target: Path) -> None:
        """Copy database, snapshots and WAL into `target/member`, wherever links or flags put them.

        Raises:
            OSError
        """
        snap_dir = self.data_dir / "member" / "snap"
        owner = (snap_dir / "db").stat().st_uid
        (target / "member").mkdir(mode=0o700, parents=True)
        for source, name in ((snap_dir, "snap"), (self.wal_dir, "wal")):
            (target / "member" / name).mkdir(mode=0o700)
            for file in filter(Path.is_file, source.iterdir()):
                if name == "wal" and file.suffix not in WAL_SUFFIXES:
                    continue
                # The member's user gets the copy: root must not follow a link to another's file.
                is_own = file.stat().st_uid == owner
                shutil.copy2(file, target / "member" / name, follow_symlinks=is_own)

    @property
    def others(self) -> tuple[KnownMember, ...]:
        """The cluster's other members."""
        others = [member for member in self.members if member.id != self.member_id]
        return tuple(sorted(others, key=lambda member: member.name))

    def has_served_since(self, copy: Survivor) -> bool:
        """Return whether the member has been in a multi-member cluster since `copy` was made.

        That takes an election. An interrupted recovery only adds entries of the old term.
        """
        return bool(self.others) and self.last_term > copy.last_term

    @property
    def _copy(self) -> Path:
        return self.data_dir.with_name(f"{self.data_dir.name}.recovering")


def read_survivors(data_dirs: Sequence[Path], wal_dirs: Sequence[Path] = ()) -> list[Survivor]:
    """Read data directories of one cluster; `wal_dirs` is empty or has one for each, in order.

    Raises:
        ConfigError: one is not a data directory or is in use, or they belong to different clusters.
        CorruptionError: one is corrupt.
    """
    if wal_dirs and len(wal_dirs) != len(data_dirs):
        raise ConfigError(
            f"{pluralize(len(data_dirs), 'data directory', 'data directories')} and "
            f"{pluralize(len(wal_dirs), 'WAL directory', 'WAL directories')}: "
            "name one WAL directory for each, in the same order"
        )
    survivors = [Survivor.read(*pair) for pair in zip_longest(data_dirs, wal_dirs)]
    for survivor in survivors:
        if survivor.cluster_id != survivors[0].cluster_id:
            raise ConfigError(
                f"{survivor.data_dir} and {survivors[0].data_dir} belong to different clusters"
            )
    return survivors


def most_recent(survivors: Iterable[Survivor]) -> Survivor:
    """Return the survivor with the most up-to-date Raft log, as an election would choose."""
    return max(survivors, key=lambda survivor: (survivor.last_term, survivor.last_index))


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
            _, writer = await asyncio.open_connection(parts.hostname, parts.port)
    except (OSError, TimeoutError):
        return False
    writer.close()
    return True


async def force_new_cluster(survivor: Survivor, report_progress: ProgressCallback) -> Path:
    """Turn the directory into a single-member cluster; return the copy of the original.

    Raises:
        OperationError: the recovery failed; the copy is kept.
    """
    data_dir, copy = survivor.data_dir, survivor._copy
    if copy.exists() and survivor.has_served_since(Survivor.read(copy)):
        report_progress(f"{copy} is left from an abandoned recovery; it is now {_keep(survivor)}")
    if copy.exists():
        report_progress(f"an earlier run was interrupted; {copy} has the original directory")
    else:
        report_progress(f"backing up {data_dir}")
        _copy_atomically(survivor, copy)
    is_stock = is_bolt(copy / "member" / "snap" / "db")
    report_progress("removing the other members (etcd --force-new-cluster)")
    snap_dir = (data_dir / "member" / "snap").resolve()
    try:
        with TemporaryDirectory() as sockets:
            await _run_member(survivor, sockets, is_stock=is_stock)
    finally:
        chown_to_member(snap_dir, survivor.wal_dir, copy)
    if is_stock != is_bolt(data_dir / "member" / "snap" / "db"):
        raise OperationError(
            f"{data_dir} could not be exported to stock etcd's format. Put {copy} in its place, "
            "and start stock etcd on it as usual, once with --force-new-cluster"
        )
    if others := Survivor.read(data_dir, survivor.wal_dir).others:
        names = ", ".join(member.name or f"{member.id:x}" for member in others)
        raise OperationError(f"{data_dir} still has the members {names}; the original is in {copy}")
    return _keep(survivor)


def _keep(survivor: Survivor) -> Path:
    """Rename the copy to its final name."""
    data_dir, number = survivor.data_dir, 1
    while (kept := data_dir.with_name(f"{data_dir.name}.before-recovery-{number}")).exists():
        number += 1
    survivor._copy.rename(kept)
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


async def _run_member(survivor: Survivor, sockets: str, *, is_stock: bool) -> None:
    """Run the member once. It has no TLS, so it listens only in the private directory `sockets`."""
    flags = [
        "--name=recovering",
        f"--data-dir={survivor.data_dir}",
        f"--wal-dir={survivor.wal_dir}",
        f"--listen-client-urls=unix://{sockets}/clients",
        f"--advertise-client-urls={ANY_PORT}",
        f"--listen-peer-urls=unix://{sockets}/peers",
        f"--initial-advertise-peer-urls={ANY_PORT}",
        f"--initial-cluster=recovering={ANY_PORT}",
        f"--emulated-version={survivor.cluster_version}",
        "--force-new-cluster",
        *(["--format-on-stop=etcd"] if is_stock else []),
    ]
    log_path = survivor.data_dir.with_name(f"{survivor.data_dir.name}.recovering.log")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notices:
        name = f"{sockets}/notices"
        notices.bind(name)
        notices.setblocking(False)
        process = _start(flags, log_path, notify_socket=name)
        is_ready = False
        while not is_ready and process.poll() is None:
            await asyncio.sleep(POLL_S)
            with contextlib.suppress(BlockingIOError):
                # Ready implies a leader, which can only be this member.
                is_ready = b"READY=1" in notices.recv(NOTICE_BYTES_MAX)
        if is_ready:
            process.send_signal(signal.SIGTERM)
        await asyncio.to_thread(process.wait)
    if not is_ready or process.returncode != -signal.SIGTERM:
        log_tail = log_path.read_text(errors="replace")[-LOG_TAIL_CHARS:]
        raise OperationError(
            "the member did not start as a single-member cluster. The end of "
            f"{log_path}:\n{log_tail}"
        )
    log_path.unlink()


def _start(flags: Sequence[str], log_path: Path, notify_socket: str) -> subprocess.Popen[bytes]:
    """Start `etcd`, which reports readiness to the socket through sd_notify."""
    # The real member's variables, such as those for TLS, would act as flags of this one.
    env = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
    with log_path.open("wb") as log:
        return subprocess.Popen(
            [sys.executable, "-P", "-c", _PROGRAM, str(os.getpid()), *flags],
            env=env | {"NOTIFY_SOCKET": notify_socket},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
