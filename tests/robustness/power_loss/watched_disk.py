"""A folder whose files are watched and disturbed: everything that members do to them is recorded.

    disk = WatchedDisk.made_in(tmp_path)
    server.env.update(disk.environment())   # of a server whose data is in disk.folder
    disk.begin("flush-fails", "/wal/")      # concerns files with this in their path
    disk.end("flush-fails")

Faults, by name:

    flush-fails       every flush fails (EIO), and the data is not on the disk
    flush-fails-once  the next one does
    flush-ignored     flushes succeed and do nothing
    flush-slow        they take 50 ms more
    write-short       a write ends at the end of the first page of 4 KiB
    full              so it does, and one that begins a page is refused (ENOSPC)
    dies              the process dies at its next change or flush

The library (`disk.c`) is preloaded by the dynamic linker, so the programs are as they always are.
"""

import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest


@dataclass(frozen=True, slots=True)
class WatchedDisk:
    base: Path

    @classmethod
    def made_in(cls, base: Path) -> WatchedDisk:
        """Compile the library and make the folders; skips the test where there is no compiler."""
        compiler = shutil.which("cc")
        if compiler is None:
            pytest.skip("a disk is watched by a library in C, and there is no C compiler (cc)")
        disk = cls(base.resolve())
        source = Path(__file__).with_name("disk.c")
        command = [compiler, "-shared", "-fPIC", "-O1", "-o", str(disk._library), str(source)]
        subprocess.run([*command, "-ldl", "-lpthread"], check=True)
        disk.folder.mkdir()
        disk._faults.mkdir()
        disk.log.touch()
        return disk

    @property
    def folder(self) -> Path:
        """What is watched."""
        return self.base / "disk"

    @property
    def log(self) -> Path:
        """The record of it; see `operations`."""
        return self.base / "operations"

    @property
    def _library(self) -> Path:
        return self.base / "disk.so"

    @property
    def _faults(self) -> Path:
        return self.base / "faults"

    def environment(self) -> dict[str, str]:
        """For the processes that use the disk."""
        return {
            "LD_PRELOAD": str(self._library),
            "DISK_ROOT": str(self.folder),
            "DISK_LOG": str(self.log),
            "DISK_FAULTS": str(self._faults),
        }

    def recorded_bytes(self) -> int:
        """What has happened up to now is in so much of the log."""
        return self.log.stat().st_size

    def begin(self, fault: str, path_part: str = "") -> None:
        """Let a fault be there, for the files with `path_part` in their path; `$` is its end."""
        complete = self.base / "fault"
        complete.write_text(path_part)
        complete.rename(self._faults / fault)

    def end(self, fault: str) -> None:
        (self._faults / fault).unlink(missing_ok=True)
