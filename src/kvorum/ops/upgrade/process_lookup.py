"""The process of a member that runs on this machine, found by the log that it writes.

Names and addresses can mislead, but each segment of a log begins with the ids of member and
cluster. Only root and the member's own user see the files of its process. But any user can
write such a log, so the process may be an impostor.

Source: proc(5).
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvorum.ops.errors import OperationError
from kvorum.proto.etcdserver_pb2 import Metadata

HEAD_BYTES: Final = 128
"""The ids stand within so many bytes of a segment."""
ORIGINAL_COMMAND_LINE: Final = "kvorum-command-line"
"""Name of the memfd in which a member keeps its command line when it changes its title."""


@dataclass(frozen=True, slots=True)
class Process:
    """A running member. Every method may raise OSError."""

    folder: Path
    """Below `/proc`."""

    @property
    def pid(self) -> int:
        return int(self.folder.name)

    def words(self) -> list[str]:
        """The command line that started it; of Kvorum, with the Python interpreter first."""
        for link, _ in self._links(f"/memfd:{ORIGINAL_COMMAND_LINE} (deleted)"):
            return self._strings(f"fd/{link.name}")
        return self._strings("cmdline")

    def variables(self) -> dict[str, str]:
        return dict(one.split("=", 1) for one in self._strings("environ") if "=" in one)

    def numbers(self, name: str) -> list[int]:
        """A line of its status, such as `Uid`."""
        rest = (self.folder / "status").read_text().partition(f"\n{name}:")[2]
        return [int(word) for word in rest.partition("\n")[0].split()]

    def written(self, ending: str) -> Iterator[Path]:
        """The files with this ending that it writes; the paths lead into a container too."""
        return (self.folder / "root" / name.lstrip("/") for _, name in self._links(ending))

    def has_log_of(self, user: int) -> bool:
        """Whether it writes a log that this user owns, and that not everybody may write."""
        logs = (link.stat() for link, _ in self._links(".wal"))
        return any(log.st_uid == user and not log.st_mode & stat.S_IWOTH for log in logs)

    def _links(self, ending: str) -> Iterator[tuple[Path, str]]:
        for link in (self.folder / "fd").iterdir():
            with suppress(FileNotFoundError):  # closed meanwhile
                name = os.readlink(link)
                if name.endswith(ending) and link.lstat().st_mode & stat.S_IWUSR and link.is_file():
                    yield link, name

    def _strings(self, name: str) -> list[str]:
        return os.fsdecode((self.folder / name).read_bytes()).split("\0")[:-1]


def process_of(cluster_id: int, member_id: int) -> Process | None:
    """The process of a member; None: this user sees none on this machine.

    Raises:
        OperationError: there are several.
    """
    ids = Metadata(NodeID=member_id, ClusterID=cluster_id).SerializeToString()
    found = [one for one in map(Process, Path("/proc").glob("[0-9]*")) if ids in _head_of_log(one)]
    if len(found) > 1:
        pids = ", ".join(str(one.pid) for one in found)
        raise OperationError(f"several processes write a log of member {member_id:x}: {pids}")
    return found[0] if found else None


def _head_of_log(process: Process) -> bytes:
    with suppress(OSError):  # it has ended, or it is somebody else's
        for path in process.written(".wal"):
            with path.open("rb") as file:
                return file.read(HEAD_BYTES)
    return b""
