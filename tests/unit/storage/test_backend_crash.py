"""The database survives a kill and a power failure at any moment."""

import os
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from kvorum.storage.backend import Backend
from kvorum.storage.buckets import CONSISTENT_INDEX, KEY, META, decode_u64, encode_u64
from tests.support.rows import revision_key
from tests.support.seeds import SEED
from tests.unit.disk_writes import Writes
from tests.unit.storage.writer import DELETE_BEHIND, ROWS_A_COMMIT, value_of

ROUNDS = 6
PAGE_BYTES = 4096
META_PAGES = 2


@pytest.mark.slow
def test_killed_writer_leaves_whole_transactions(tmp_path: Path) -> None:
    """Rows and consistent index agree, nothing that was durable is gone, and it can be gone on."""
    path, rng = tmp_path / "db", Random(SEED)
    newest = 0
    for _ in range(ROUNDS):
        process = subprocess.Popen(
            [sys.executable, "-m", "tests.unit.storage.writer", str(path)],
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
        )
        with process:
            durable = 0
            for _ in range(rng.randrange(2, 8)):
                line = process.stdout.readline().strip()
                assert line
                durable = durable if line == "ready" else int(line)
            process.kill()
            said = [line.strip() for line in process.stdout]
        durable = max([durable, *(int(line) for line in said if line.isdigit())])
        with Backend.open(path, lock_wait_s=5) as backend:
            stored = backend.get(META, CONSISTENT_INDEX)
            newest = max(newest, durable)
            reached = decode_u64(stored)
            assert reached >= newest
            assert backend.range(KEY, b"", None) == rows_at(reached)
            newest = reached
    assert newest > ROUNDS * ROWS_A_COMMIT


def rows_at(reached: int) -> list[tuple[bytes, bytes]]:
    gone = {n - DELETE_BEHIND for n in range(DELETE_BEHIND + 1, reached + 1) if n % 3 == 0}
    return [(revision_key(n, 0), value_of(n)) for n in range(1, reached + 1) if n not in gone]


def test_open_makes_newest_commit_durable(tmp_path: Path) -> None:
    """Its meta page is not where the flush failed that should have written it.

    The kernel takes the page for written all the same, so this shows only with the next power loss.
    """
    path, images = tmp_path / "db", []
    with Backend.open(path, fsync=False, batch_interval_s=3600) as backend:
        for turn in range(4):
            backend.put(META, CONSISTENT_INDEX, encode_u64(turn))
            backend.commit()
            images.append(path.read_bytes())
    in_memory = images[-1]
    metas = [slice(place * PAGE_BYTES, (place + 1) * PAGE_BYTES) for place in range(META_PAGES)]
    (lost,) = [meta for meta in metas if in_memory[meta] != images[-2][meta]]
    on_disk = in_memory[: lost.start] + images[-2][lost] + in_memory[lost.stop :]
    assert index_in(tmp_path / "lost", on_disk) == 2
    path.write_bytes(in_memory)
    with Writes(path) as writes, Backend.open(path) as backend:
        at_start = writes.applied_to(on_disk)
    assert index_in(tmp_path / "kept", at_start) == 3


def index_in(path: Path, content: bytes) -> int:
    path.write_bytes(content)
    with Backend.open(path, fsync=False) as backend:
        return decode_u64(backend.get(META, CONSISTENT_INDEX) or b"")
