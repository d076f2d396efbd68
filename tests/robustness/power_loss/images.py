"""What a disk may hold after a power cut, from the record of what happened to its files.

`Disk` is told one operation after the other. At any moment `write_image` makes one of the many
folders that a start may find if the power fails there:

- What was flushed is there. Of the rest, each sector of 512 bytes has any version that it
  had since.
- Names are there as far as their folder was flushed. Of the later changes of names and sizes the
  first few are: file systems keep a journal of them.
"""

from collections import deque
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from tests.robustness.power_loss import operations as op
from tests.robustness.power_loss.file_versions import Chance, File
from tests.robustness.power_loss.operations import Operation

RECENT: Final = 50
"""The power may have stopped the writes at any of so many last operations."""


class Folder:
    """A folder as programs see it."""

    def __init__(self) -> None:
        self.names: dict[str, File | Folder] = {}


Name = tuple[Folder, str, File | Folder | None]
"""What a name in a folder stands for from now on; None: it is gone."""


@dataclass(slots=True)
class Change:
    """Of one name, or of the two of a renaming, at once."""

    moment: int
    names: tuple[Name, ...]
    is_flushed: bool = False


class Disk:
    """All that is in the watched folder, which was empty at first."""

    def __init__(self) -> None:
        self.root = Folder()
        self._changes: list[Change] = []
        self._recent = deque([0], RECENT)

    def take(self, operation: Operation) -> None:
        """Go on by one operation."""
        moment = operation.end
        self._recent.append(moment)
        folder, name = self._find(operation.path)
        there = folder.names.get(name) if name else folder
        if operation.kind == op.OPEN:
            if there is None:
                self._change(moment, (folder, name, File()))
        elif operation.kind == op.MAKE_FOLDER:
            self._change(moment, (folder, name, Folder()))
        elif operation.kind == op.REMOVE:
            self._change(moment, (folder, name, None))
        elif operation.kind == op.RENAME:
            new_folder, new_name = self._find(operation.data.decode())
            self._change(moment, (folder, name, None), (new_folder, new_name, there))
        elif isinstance(there, File):  # else another process has just removed it
            _change_file(there, operation)
        elif isinstance(there, Folder) and operation.kind == op.FLUSHED:
            self._flush_names(there, operation.place)

    def _find(self, path: str) -> tuple[Folder, str]:
        """The folder that a path leads to, and the name in it; none for the disk's own folder."""
        *parents, name = path.removeprefix("/").split("/")
        folder = self.root
        for parent in parents:
            inner = folder.names[parent]
            assert isinstance(inner, Folder), path
            folder = inner
        return folder, name

    def _change(self, moment: int, *names: Name) -> None:
        for folder, name, what in names:
            _name(folder.names, name, what)
        self._changes.append(Change(moment, names))

    def _flush_names(self, folder: Folder, begun: int) -> None:
        for change in self._changes:
            if change.moment <= begun and any(one is folder for one, _, _ in change.names):
                change.is_flushed = True

    def write_image(self, target: Path, rng: Random) -> None:
        """Make the folder `target`, with what the disk may hold if the power fails now."""
        now, some_time = self._recent[-1], rng.choice(self._recent)
        journal_end = rng.choice([0, some_time, now])
        chance = Chance(rng, rng.choice([None, None, None, 0, some_time, now]), rng.random())
        found: dict[Folder, dict[str, File | Folder]] = {}
        for change in self._changes:
            if change.is_flushed or change.moment <= journal_end:
                for folder, name, what in change.names:
                    _name(found.setdefault(folder, {}), name, what)

        def write(folder: Folder, path: Path) -> None:
            path.mkdir()
            for name, what in found.get(folder, {}).items():
                if isinstance(what, Folder):
                    write(what, path / name)
                else:
                    (path / name).write_bytes(what.image(chance, journal_end))

        write(self.root, target)


def _name(names: dict[str, File | Folder], name: str, what: File | Folder | None) -> None:
    if what is None:
        names.pop(name, None)
    else:
        names[name] = what


def _change_file(file: File, operation: Operation) -> None:
    if operation.kind == op.WRITE:
        file.write(operation.end, operation.place, operation.data)
    elif operation.kind == op.RESIZE:
        file.resize(operation.end, operation.place)
    else:
        file.flush(operation.place, succeeded=operation.kind == op.FLUSHED)
