"""Finds the process of a local member by the WAL that it has open for writing.

Names and addresses can mislead, but each WAL segment starts with the member and cluster IDs. Only
root and the member's own user can see its open files. Any user can write such a WAL, however, so
the process may be an impostor.

Source: proc(5).
"""

import os
import re
import stat
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from kvorum.ops.operation.errors import OperationError
from kvorum.proto.etcdserver_pb2 import Metadata

HEAD_BYTES: Final = 128
"""The IDs are within this many bytes of a segment's start."""
ORIGINAL_COMMAND_LINE: Final = "kvorum-command-line"
"""Name of the memfd in which a member keeps its command line when it changes its title."""


@dataclass(frozen=True, slots=True)
class Process:
    """A running member. Every method may raise OSError."""

    directory: Path
    """Its directory in `/proc`."""

    @property
    def pid(self) -> int:
        return int(self.directory.name)

    def args(self) -> list[str]:
        """Return the original command line; for Kvorum it starts with the Python interpreter."""
        for link, _ in self._links(f"/memfd:{ORIGINAL_COMMAND_LINE} (deleted)"):
            return self._strings(f"fd/{link.name}")
        return self._strings("cmdline")

    def ends_with(self, flags: list[str]) -> bool:
        """Return whether its command line ends with `flags`. A new title is padded with NULs."""
        ending = os.fsencode("".join(f"\0{word}" for word in flags)).rstrip(b"\0")
        return (self.directory / "cmdline").read_bytes().rstrip(b"\0").endswith(ending)

    def variables(self) -> dict[str, str]:
        return dict(entry.split("=", 1) for entry in self._strings("environ") if "=" in entry)

    def numbers(self, name: str) -> list[int]:
        """Return a field of its `status` file, such as `Uid`."""
        rest = (self.directory / "status").read_text().partition(f"\n{name}:")[2]
        return [int(word) for word in rest.partition("\n")[0].split()]

    def written(self, ending: str) -> Iterator[Path]:
        """Return the files with this suffix that it has open for writing, even in a container."""
        return (self.directory / "root" / name.lstrip("/") for _, name in self._links(ending))

    def resolve(self, path: str) -> Path:
        """Return a path that leads here to what `path` is for the process."""
        return self.directory / ("root" if path.startswith("/") else "cwd") / path.lstrip("/")

    def has_wal_owned_by(self, user: int) -> bool:
        """Return whether it writes a WAL that `user` owns and that is not world-writable."""
        segments = (link.stat() for link, _ in self._links(".wal"))
        return any(
            segment.st_uid == user and not segment.st_mode & stat.S_IWOTH for segment in segments
        )

    def _links(self, ending: str) -> Iterator[tuple[Path, str]]:
        """Yield the /proc link and the path of each file with this suffix that it can write to."""
        for link in (self.directory / "fd").iterdir():
            with suppress(FileNotFoundError):  # closed meanwhile
                name = os.readlink(link)
                if name.endswith(ending) and link.lstat().st_mode & stat.S_IWUSR and link.is_file():
                    yield link, name

    def _strings(self, name: str) -> list[str]:
        return os.fsdecode((self.directory / name).read_bytes()).split("\0")[:-1]


def find_process(cluster_id: int, member_id: int) -> Process | None:
    """Return a member's process; None if this user can see none on this machine.

    Raises:
        OperationError: there are several.
    """
    ids = Metadata(NodeID=member_id, ClusterID=cluster_id).SerializeToString()
    processes = [
        process
        for process in map(Process, Path("/proc").glob("[0-9]*"))
        if ids in _wal_header(process)
    ]
    if len(processes) > 1:
        pids = " and ".join(str(one.pid) for one in processes)
        raise OperationError(
            f"cannot tell which process is member {member_id:x}: PIDs {pids} each write a WAL with"
            " its ID. One may run on a copy of the data directory. Stop the one that is not the"
            " cluster's member, and run the command again"
        )
    return processes[0] if processes else None


def identity_of(pid: int) -> str:
    """Return `PID:START`, which no later process shares; empty if it has exited."""
    with suppress(OSError):
        state, *fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        if state != b"Z":
            return f"{pid}:{int(fields[18])}"  # the field `starttime`
    return ""


def is_alive(identity: str) -> bool:
    """Return whether the process with this result of `identity_of` still runs."""
    return bool(identity) and identity == identity_of(int(identity.partition(":")[0]))


def identities_with(flags: list[str]) -> list[str]:
    """Return the `identity_of` each process whose command line ends with `flags`."""
    identities = []
    for process in map(Process, Path("/proc").glob("[0-9]*")):
        with suppress(OSError):
            if process.ends_with(flags):
                identities.append(identity_of(process.pid))
    return identities


class Mount(NamedTuple):
    """A line of `mountinfo`."""

    root: Path
    """The path on the device."""
    point: Path
    filesystem: str


def read_mounts(directory: Path) -> list[Mount]:
    """Return the mounts of the process with this directory in /proc."""
    mounts = []
    for line in (directory / "mountinfo").read_bytes().splitlines():
        fields = [_unescape(field) for field in line.split(b" ")]
        root, point = fields[3:5]
        mounts.append(Mount(Path(root), Path(point), fields[fields.index("-", 6) + 1]))
    return mounts


def _unescape(field: bytes) -> str:
    """Decode a field of `mountinfo`, which has white space and backslashes in octal."""
    return os.fsdecode(re.sub(rb"\\([0-3][0-7]{2})", lambda code: bytes([int(code[1], 8)]), field))


def _wal_header(process: Process) -> bytes:
    with suppress(OSError):  # it has exited, or belongs to another user
        # A member runs on after its directory is deleted, but would not start again.
        deleted = (link for link, _ in process._links(".wal (deleted)"))
        for path in chain(process.written(".wal"), deleted):
            with path.open("rb") as file:
                return file.read(HEAD_BYTES)
    return b""
