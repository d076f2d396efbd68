"""Worker that converts a database: `python -m kvorum.server.workers.conversion FROM TO LAYOUT`.

FROM is bbolt, or LMDB in another layout, and is verified first. TO must not exist, and is complete
and durable if the exit code is 0. See `workers.pool` and `snapshots.receiver`.

It is a process because it is CPU-bound: 660 MB take 3 s, and on a thread it would stall the member
for 0.1 s at a time.
"""

from __future__ import annotations

import sys
from pathlib import Path

from kvorum.errors import CorruptionError
from kvorum.server.workers.worker import run_worker, signal_ready, watch_input
from kvorum.storage.bulk import copy_database
from kvorum.storage.files import open_database


def main(arguments: list[str]) -> int:
    received, target, layout = arguments
    return run_worker(lambda: _convert(Path(received), Path(target), int(layout)))


def _convert(received: Path, target: Path, layout: int) -> None:
    signal_ready()
    check = watch_input()
    with open_database(received) as database:
        problems = database.check()
        if problems:
            raise CorruptionError(received, None, problems[0], "the leader sends it again")
        copy_database(
            database, target, progress=lambda done, total: check(), takes_place=True, layout=layout
        )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
