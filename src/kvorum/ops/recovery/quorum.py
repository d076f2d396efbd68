"""A cluster that has lost its majority for good goes on with one survivor: the newest.

The survivor's data directory is made that of a cluster of one. `etcd --force-new-cluster` does it,
on this machine alone, and ends; then the member is started as always, and others join it. A
directory of stock etcd stays one. In order:

    1. The directory and its WAL are copied to `DIR.recovering`. While that is there, the work is
       not done.
    2. The member runs with --force-new-cluster until it is alone, and stops.
    3. The copy becomes `DIR.before-recovery-1`.

Broken off at any point, the work is done again from step 1 or 2.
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

from kvorum.datadir.dump import dump_bucket, log_directory
from kvorum.datadir.dump_requests import decoded_metadata
from kvorum.datadir.ownership import WAL_SUFFIXES, chown_to_member
from kvorum.datadir.stopped import StoppedMember
from kvorum.durable import fsync_directory
from kvorum.errors import ConfigError
from kvorum.ops.errors import OperationError, RefusedError, Say
from kvorum.proto.versions import NEWEST_STOCK, parse_version
from kvorum.storage.bbolt import is_bolt
from kvorum.wal import read_wal, valid_snapshot_entries

ANSWER_S_MAX = 3.0
ANY_PORT = "http://127.0.0.1:0"
NOTICE_BYTES_MAX = 4_096
POLL_S = 0.2
LOG_TAIL_CHARS = 2_000

_PROGRAM = """\
import ctypes, os, signal, sys
ctypes.CDLL(None).prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG: it does not outlive who started it
if os.getppid() != int(sys.argv.pop(1)):
    sys.exit("whoever started this is gone already")
from kvorum.cli.etcd import main
main()
"""


@dataclass(frozen=True)
class Known:
    """A member as a survivor remembers it."""

    id: int
    name: str
    peer_urls: tuple[str, ...]


@dataclass(frozen=True)
class Survivor:
    """The data directory of a stopped member."""

    data_dir: Path
    wal_dir: Path
    """Without symbolic links."""
    cluster_id: int
    member_id: int
    last_term: int
    last_index: int
    cluster_version: str
    """`3.5`"""
    members: tuple[Known, ...]

    @classmethod
    def read(cls, data_dir: Path, wal_dir: Path | None = None) -> Survivor:
        """What a directory says; `wal_dir` is the member's --wal-dir, if it has one.

        Raises:
            ConfigError: it is none, or its member runs.
            CorruptionError: it is damaged.
        """
        with StoppedMember(data_dir) as stopped:
            database = stopped.database
        if wal_dir is None and not (data_dir / "member" / "wal").exists():
            raise ConfigError(f"{data_dir} has no WAL; if its member has --wal-dir, name that too")
        wal_dir = log_directory(wal_dir or data_dir / "member" / "wal").resolve()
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
            Known(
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
    def others(self) -> tuple[Known, ...]:
        """Whom the cluster had beside this member."""
        others = [one for one in self.members if one.id != self.member_id]
        return tuple(sorted(others, key=lambda one: one.name))

    def has_served_since(self, copy: Survivor) -> bool:
        """Whether the member has been in a cluster with others after a copy was made.

        For that there was an election. A recovery that was broken off adds entries of the old term.
        """
        return bool(self.others) and self.last_term > copy.last_term

    @property
    def _copy(self) -> Path:
        return self.data_dir.with_name(f"{self.data_dir.name}.recovering")


def read_survivors(data_dirs: Sequence[Path], wal_dirs: Sequence[Path] = ()) -> list[Survivor]:
    """Read data directories of one cluster; `wal_dirs` is empty or has one for each, in order.

    Raises:
        ConfigError, CorruptionError: as `Survivor.read`; or they do not belong together.
    """
    if wal_dirs and len(wal_dirs) != len(data_dirs):
        raise ConfigError(
            f"{len(data_dirs)} data directories and {len(wal_dirs)} WAL directories: "
            "name one WAL directory for each, in the same order"
        )
    survivors = [Survivor.read(*pair) for pair in zip_longest(data_dirs, wal_dirs)]
    for one in survivors:
        if one.cluster_id != survivors[0].cluster_id:
            raise ConfigError(
                f"{one.data_dir} and {survivors[0].data_dir} belong to different clusters"
            )
    return survivors


def newest(survivors: Iterable[Survivor]) -> Survivor:
    """The one that has every write that any of them has, as in an election."""
    return max(survivors, key=lambda one: (one.last_term, one.last_index))


def check_format(survivor: Survivor) -> None:
    """Refuse a directory that could not be given back to stock etcd.

    Raises:
        RefusedError
    """
    is_stock = is_bolt(survivor.data_dir / "member" / "snap" / "db")
    if is_stock and parse_version(survivor.cluster_version) > NEWEST_STOCK:
        raise RefusedError(
            f"Kvorum cannot write a directory for stock etcd {survivor.cluster_version}",
            f"copy {survivor.data_dir}, and start its member once with --force-new-cluster",
        )


async def check_all_gone(survivor: Survivor) -> None:
    """Refuse while another member runs: there would be two clusters with one id.

    A member without a majority need not answer clients, but it listens for the others.

    Raises:
        RefusedError
    """
    urls = [(one, url) for one in survivor.others for url in one.peer_urls]
    found = await asyncio.gather(*(_is_there(url) for _, url in urls))
    running = [
        f"{one.name} ({url})" for (one, url), there in zip(urls, found, strict=True) if there
    ]
    if running:
        raise RefusedError(
            f"still running: {', '.join(running)}. There would be two clusters with the same id",
            "if a majority can be started again, do that, and nothing is lost. Else stop all "
            "members first",
        )


async def _is_there(peer_url: str) -> bool:
    """Whether anybody listens at a URL."""
    parts = urlsplit(peer_url)
    try:
        async with asyncio.timeout(ANSWER_S_MAX):
            _, writer = await asyncio.open_connection(parts.hostname, parts.port)
    except (OSError, TimeoutError):
        return False
    writer.close()
    return True


async def make_alone(survivor: Survivor, say: Say) -> Path:
    """Make the directory that of a cluster of one; returns the copy of what it was.

    Raises:
        OperationError: it did not work; the copy is there.
    """
    data_dir, copy = survivor.data_dir, survivor._copy
    if copy.exists() and survivor.has_served_since(Survivor.read(copy)):
        say(f"{copy} is left from a recovery that was given up; it is now {_keep(survivor)}")
    if copy.exists():
        say(f"an earlier run was broken off; {copy} has the directory as it was")
    else:
        say(f"copy {data_dir}, to be safe")
        _copy_whole(survivor, copy)
    is_stock = is_bolt(copy / "member" / "snap" / "db")
    say("let the member forget the others (etcd --force-new-cluster)")
    snap_dir = (data_dir / "member" / "snap").resolve()
    try:
        with TemporaryDirectory() as sockets:
            await _run_alone(survivor, sockets, is_stock=is_stock)
    finally:
        chown_to_member(snap_dir, survivor.wal_dir, copy)
    if is_stock != is_bolt(data_dir / "member" / "snap" / "db"):
        raise OperationError(
            f"{data_dir} could not be given back to stock etcd. Put {copy} in its place, and start "
            "stock etcd on it as always, once with --force-new-cluster"
        )
    if others := Survivor.read(data_dir, survivor.wal_dir).others:
        names = ", ".join(one.name or f"{one.id:x}" for one in others)
        raise OperationError(f"{data_dir} still has the members {names}; {copy} has it as it was")
    return _keep(survivor)


def _keep(survivor: Survivor) -> Path:
    """Give the copy the name that it stays with."""
    data_dir, number = survivor.data_dir, 1
    while (kept := data_dir.with_name(f"{data_dir.name}.before-recovery-{number}")).exists():
        number += 1
    survivor._copy.rename(kept)
    fsync_directory(kept.parent)
    return kept


def _copy_whole(survivor: Survivor, target: Path) -> None:
    """Copy a directory; the target is there only when all of it is."""
    partial = target.with_name(f"{target.name}.partial")
    shutil.rmtree(partial, ignore_errors=True)
    try:
        shutil.copytree(
            survivor.data_dir,
            partial,
            symlinks=True,
            ignore=lambda folder, _: ["member"] if Path(folder) == survivor.data_dir else [],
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
    for folder, _, names in os.walk(top):
        for path in (Path(folder, name) for name in names):
            if not path.is_symlink():
                with path.open("rb") as file:
                    os.fsync(file.fileno())
        fsync_directory(Path(folder))


async def _run_alone(survivor: Survivor, sockets: str, *, is_stock: bool) -> None:
    """All sockets are in the private folder `sockets`: the member runs without its TLS."""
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
        *(["--leave-format=etcd"] if is_stock else []),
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
                # It serves, so it has a leader: itself.
                is_ready = b"READY=1" in notices.recv(NOTICE_BYTES_MAX)
        if is_ready:
            process.send_signal(signal.SIGTERM)
        await asyncio.to_thread(process.wait)
    if not is_ready or process.returncode != -signal.SIGTERM:
        said = log_path.read_text(errors="replace")[-LOG_TAIL_CHARS:]
        raise OperationError(f"the member did not start alone. The end of {log_path}:\n{said}")
    log_path.unlink()


def _start(flags: Sequence[str], log_path: Path, notify_socket: str) -> subprocess.Popen[bytes]:
    """Start `etcd`, which tells the socket when it serves, as it would tell systemd."""
    # The variables of the member itself, such as those for TLS, would be flags of this one.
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
