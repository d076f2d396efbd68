"""What one link decides, without any packets."""

from random import Random

from tests.support.network.rules import Counts, Link, Rule

COUNT = 10_000
FULL_BYTES = 1500


def arrivals(rule: Rule, count: int = COUNT, step_s: float = 0.001) -> list[float | None]:
    """When each of `count` packets arrives, one sent every `step_s`."""
    link = Link(Random(1), rule)
    return [link.accept(FULL_BYTES, number * step_s) for number in range(count)]


def test_jitter_lets_packets_overtake_each_other_within_its_bounds() -> None:
    times = arrivals(Rule(delay_s=0.2, jitter_s=0.05), 1000)
    took = [time - number * 0.001 for number, time in enumerate(times) if time is not None]
    assert 0.2 - 1e-9 <= min(took) < 0.201
    assert 0.249 < max(took) <= 0.25
    assert times != sorted(time for time in times if time is not None)


def test_a_full_queue_loses_what_comes_until_there_is_room() -> None:
    link = Link(Random(1), Rule(delay_s=1.0, queue_packets_max=2))
    assert [link.accept(FULL_BYTES, 0.0) for _ in range(3)] == [1.0, 1.0, None]
    link.arrived()
    assert link.accept(FULL_BYTES, 0.5) == 1.5
    assert link.counts == Counts(delivered=1, overflowed=1)


def test_packets_follow_one_another_at_the_rate_of_the_link() -> None:
    link = Link(Random(1), Rule(bytes_per_s=15_000, delay_s=1.0))
    assert [link.accept(FULL_BYTES, 0.0) for _ in range(3)] == [1.1, 1.2, 1.3]
    assert link.accept(FULL_BYTES, 5.0) == 6.1  # the line was free again
