import tracemalloc
from random import Random

import pytest

from kvorum.mvcc.row_queue import RowQueue
from tests.support.rows import revision_key, tombstone_key
from tests.support.seeds import SEED


@pytest.mark.parametrize("seed", range(SEED, SEED + 5))
def test_queue_matches_a_sorted_list(seed):
    rng, queue, model = Random(seed), RowQueue(), []
    subs = (0, 1, ord("t"), 256)  # with last bytes that look like padding or a tombstone's mark
    for _ in range(300):
        kinds = rng.choices((revision_key, tombstone_key), k=rng.randrange(20))
        rows = [kind(rng.randrange(1_000), rng.choice(subs)) for kind in kinds]
        queue.add(rows)
        model, count = sorted(model + rows), rng.randrange(22)
        assert queue.take(count) == model[:count]
        del model[:count]
        assert queue.is_empty == (not model)


def test_row_takes_about_its_own_bytes():
    queue = RowQueue()
    tracemalloc.start()
    try:
        for sub in range(20):
            queue.add(revision_key(main, sub) for main in range(1_000))
        used_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used_bytes < 25 * 20_000
