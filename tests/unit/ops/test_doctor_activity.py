"""The samples of the console's charts."""

from itertools import pairwise
from random import Random

from kvorum.ops.doctor.activity import INTERVAL_S_MAX, REQUESTS, WINDOW_S, Activity
from kvorum.ops.status.http_probes import HttpProbe
from tests.support.seeds import seeds


def test_no_line_spans_a_pause_and_no_rate_omits_a_reachable_member() -> None:
    for seed in seeds(20):
        random, activity, time_s = Random(seed), Activity(), 1000.0
        for _ in range(100):
            time_s += random.choice([0.5, 2, 2, 2, 2, 10, 13, 60, 400, -30])
            working, failed = HttpProbe(values={REQUESTS: 4 * time_s}), HttpProbe(problem="timeout")
            activity.add(time_s, {1: working, 2: random.choice([working] * 4 + [failed])}, 1)
            samples = activity.samples
            assert samples[-1].time_s - samples[0].time_s <= WINDOW_S
            assert {one.requests_per_s for one in samples} <= {None, 8}
            for one, following in pairwise(samples):
                is_joined = one.size_bytes and following.size_bytes
                assert one.time_s < following.time_s
                assert not is_joined or following.time_s - one.time_s <= INTERVAL_S_MAX
