"""Kills work on a directory before each of its calls that may change a file."""

import importlib
import os
import shutil
import signal
import sys
import threading
from itertools import count
from pathlib import Path

from kvorum.logs.logger import NO_LOG

_CALLS = {"open", "write", "pwrite", "ftruncate", "fsync", "fdatasync", "replace", "unlink"}


def killed_copies(work: str, directory: Path, parent: Path) -> list[Path]:
    """Return copies of a data directory, each as a `kill -9` at a later call has left it.

    `work` is `convert` or `adopt`. The last copy has it completed.
    """
    from tests.support.programs import run_python  # noqa: PLC0415 - not in the child

    parent.mkdir()
    run_python("-m", __name__, work, str(directory), str(parent), check=True)
    return sorted(parent.iterdir(), key=lambda path: int(path.name))


def _main(work: str, directory: Path, parent: Path) -> None:
    module = importlib.import_module(
        {"convert": "kvorum.datadir.conversion", "adopt": "kvorum.datadir.adoption"}[work]
    )
    for number in count():
        copy = parent / str(number)
        shutil.copytree(directory / "member/snap", copy / "member/snap")
        if (
            wal_dir := directory / "member/wal"
        ).exists():  # large, and only read: copy it before a start
            shutil.copytree(wal_dir, copy / "member/wal", copy_function=os.link)
        if not (pid := os.fork()):
            _kill_at_call(number)
            if work == "convert":
                module.convert_old_data(copy / "member/snap", NO_LOG)
            else:
                module.adopt(module.AdoptionOptions(data_dir=copy, wal_dir=wal_dir), NO_LOG)
            os._exit(0)
        if (code := os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])) != -signal.SIGKILL:
            sys.exit(code)


def _kill_at_call(number: int) -> None:
    calls = count()

    def on_event(_frame: object, event: str, function: object) -> None:
        if event == "c_call" and function.__name__ in _CALLS and next(calls) == number:
            os.kill(os.getpid(), signal.SIGKILL)

    threading.setprofile(on_event)
    sys.setprofile(on_event)


if __name__ == "__main__":
    _main(sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3]))
