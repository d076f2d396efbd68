"""Seeds for property tests: a fixed few in CI, and as many as fit in a given time on request.

`KVORUM_PROPERTY_MINUTES=20` runs each property test for that long, from a random seed upwards.
`KVORUM_PROPERTY_SEED=N` starts at N; a failed test has printed the seed that repeats it.
"""

import itertools
import os
import random
import time
from collections.abc import Iterator


def seeds(count: int) -> Iterator[int]:
    """Yield `count` seeds, or as many as the requested time allows."""
    minutes = float(os.environ.get("KVORUM_PROPERTY_MINUTES") or 0)
    default = random.getrandbits(31) if minutes else 1
    first = int(os.environ.get("KVORUM_PROPERTY_SEED") or default)
    deadline = time.monotonic() + 60 * minutes
    for seed in itertools.count(first) if minutes else range(first, first + count):
        print(f"KVORUM_PROPERTY_SEED={seed}")
        yield seed
        if minutes and time.monotonic() > deadline:
            return
