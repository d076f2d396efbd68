"""The one seed of a test run: `KVORUM_TEST_SEED`, 1 by default. `make soak` draws a random one.

It determines the order of the tests, the `random` module, Hypothesis and `seeds`.
`KVORUM_PROPERTY_MINUTES=20` makes each loop over `seeds` run for that long.
"""

import itertools
import os
import time
from collections.abc import Iterator

SEED = int(os.environ.get("KVORUM_TEST_SEED") or 1)


def seeds(count: int) -> Iterator[int]:
    """Yield `count` seeds from `SEED` upwards, or as many as the requested time allows."""
    minutes = float(os.environ.get("KVORUM_PROPERTY_MINUTES") or 0)
    deadline = time.monotonic() + 60 * minutes
    for seed in itertools.count(SEED) if minutes else range(SEED, SEED + count):
        print(f"KVORUM_TEST_SEED={seed}")
        yield seed
        if minutes and time.monotonic() > deadline:
            return
