"""The bounds on the Raft log that is retained for snapshot transfers."""

from contextlib import ExitStack
from dataclasses import dataclass
from math import inf
from random import Random

from kvorum.proto.raftpb import Entry
from kvorum.raft import MemoryStorage
from kvorum.server.replication.retention import (
    ENTRY_MEMORY_BYTES,
    GROWTH_BYTES_MIN,
    RELEASE_DELAY_S,
    LogRetention,
)
from tests.support.seeds import seeds
from tests.support.server.members import Clock

VALUES = [None, b"small", bytes(1 << 20), bytes(16 << 20)]


@dataclass
class Transfer:
    index: int
    appended_bytes_max: int
    context: ExitStack | None
    release_s: float = inf


def check_random_transfers(rng: Random) -> None:
    storage, clock = MemoryStorage(), Clock()
    database_bytes = rng.choice([0, 3 * GROWTH_BYTES_MIN])
    retention = LogRetention(storage, lambda: database_bytes, clock)
    transfers: list[Transfer] = []
    appended_bytes = 0
    for _ in range(500):
        in_flight = [transfer for transfer in transfers if transfer.context]
        action = rng.choices(["append", "wait", "start", "end"], [10, 2, 1, 1])[0]
        if action == "append":
            data = rng.choice(VALUES)
            storage.append([Entry(0, 1, storage.last_index() + 1, data)])
            appended_bytes += len(data or b"") + ENTRY_MEMORY_BYTES
        elif action == "wait":
            clock.now_s += rng.uniform(0, RELEASE_DELAY_S / 2)
        elif action == "start":
            index, context = storage.last_index(), ExitStack()
            context.enter_context(retention.transfer(index))
            limit = appended_bytes + max(database_bytes, GROWTH_BYTES_MIN)
            transfers.append(Transfer(index, limit, context))
        elif in_flight:
            transfer = rng.choice(in_flight)
            if rng.random() < 0.5:
                transfer.context.close()
                transfer.release_s = clock() + RELEASE_DELAY_S
            else:
                transfer.context.__exit__(OSError, OSError(), None)
                transfer.release_s = -inf
            transfer.context = None
        needed = [
            transfer.index
            for transfer in transfers
            if clock() < transfer.release_s and appended_bytes <= transfer.appended_bytes_max
        ]
        limit = retention.limit(storage.last_index())
        assert limit == min([storage.last_index(), *needed])
        if limit >= storage.first_index():
            storage.compact(limit)


def test_retention_under_overlapping_transfers_matches_the_model() -> None:
    for seed in seeds(30):
        check_random_transfers(Random(seed))
