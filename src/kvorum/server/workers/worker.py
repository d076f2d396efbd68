"""The process side of the worker protocol; see `workers.pool`.

Imports are minimal, so that a worker starts in 60 ms.
"""

import select
import sys
from collections.abc import Callable
from pathlib import Path

from kvorum.errors import CorruptionError, KvorumError, describe_error
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.bbolt.format import unpack_meta

STDIN, STDOUT = 0, 1
EXIT_DAMAGED = 3


class NotWantedError(Exception):
    """The member has exited or cancelled the work."""


def run_worker(work: Callable[[BoltFile, list[str]], None], arguments: list[str]) -> int:
    """Run `work` on the view and the worker's own arguments. Returns the exit code.

    A worker keeps the member's priority, because a peer or a client waits for it with a timeout.
    At nice 10 it would get a tenth of any other process's share of a busy machine: a follower
    would give up on each snapshot, and never catch up.
    """
    name, fd, meta, *own = arguments
    try:
        with BoltFile(Path(name), int(fd), [unpack_meta(bytes.fromhex(meta))]) as source:
            work(source, own)
    except NotWantedError, BrokenPipeError:
        return 1
    except CorruptionError as error:
        sys.stderr.write(f"{error.reason}\n")
        return EXIT_DAMAGED
    except (KvorumError, OSError, MemoryError) as error:
        sys.stderr.write(f"{describe_error(error)}\n")
        return 1
    return 0


def watch_input() -> Callable[[], None]:
    """Return a check that raises NotWantedError at EOF on stdin. It costs 1 µs."""
    poll = select.poll()
    poll.register(STDIN, select.POLLIN | select.POLLHUP)

    def check() -> None:
        if poll.poll(0):
            raise NotWantedError

    return check
