"""The sorted keys of a batch, against `sorted`."""

from random import Random

from kvorum.storage.batch import Batch
from tests.support.seeds import seeds


def test_keys_between_equals_a_full_sort_after_any_changes() -> None:
    for seed in seeds(50):
        random, batch = Random(seed), Batch()
        rows = batch.rows[0]
        for step in range(1, 60):
            for _ in range(random.randrange(4)):
                first = random.choice((step * 20, random.randrange(step * 20)))
                for number in range(first, first + random.randrange(12), random.choice((1, 3))):
                    rows[b"%04d" % number] = random.choice((b"value", None))
            start, stop = sorted(b"%04d" % random.randrange(1300) for _ in "ab")
            wanted = [key for key in sorted(rows) if start <= key < stop]
            assert batch.keys_between(0, start, stop, 25) == wanted[:25], seed
        assert batch.keys_between(0, b"", None, len(rows)) == sorted(rows), seed
