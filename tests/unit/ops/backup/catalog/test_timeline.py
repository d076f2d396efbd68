from dataclasses import replace
from itertools import pairwise
from random import Random

import pytest

from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog.layout import Backup, Catalog, Segment
from kvorum.ops.backup.catalog.timeline import windows_at
from kvorum.ops.recovery.point_in_time import RestoreTarget, choose_backups
from tests.support.seeds import seeds
from tests.unit.ops.backup.catalog.test_lineage import once
from tests.unit.ops.test_recovery_point_in_time import backup, chosen

START_MS, DAY_MS = 10**12, 86_400_000


def chain_of(writes: list[tuple[int, int]]) -> Backup:
    """Each revision from 0 has a true time, and the error of the clock that dated it."""
    segments = [
        Segment(
            name="",
            first=revision,
            last=revision,
            begin_ms=true_ms + error_ms,
            end_ms=true_ms + error_ms,
            sha256="",
            step_ms=error_ms - before_ms,
        )
        for revision, ((_, before_ms), (true_ms, error_ms)) in enumerate(pairwise(writes), 1)
    ]
    return replace(once("full", 0, sum(writes[0]), "one"), segments=tuple(segments))


def test_time_under_random_clock_steps_gives_its_revision_or_is_ambiguous() -> None:
    for seed in seeds(150):
        random, writes, true_ms, error_ms = Random(seed), [], START_MS, 0
        sizes = random.choice(([DAY_MS, -DAY_MS], [DAY_MS, 5000, -5000, -60_000]))
        for _ in range(15):
            true_ms += random.choice((10, 3000, 30_000))
            if random.random() < 0.3:
                error_ms = random.choice((0, random.choice(sizes)))
            writes.append((true_ms, error_ms))
        chain = chain_of(writes)
        for revision, (write, following) in enumerate(pairwise(writes)):
            idle_ms = following[0] - write[0] if following[1] == write[1] else 1
            time_ms = sum(write) + random.randrange(idle_ms)
            try:
                choose_backups(Catalog([chain]), RestoreTarget(time_ms=time_ms))
            except ConfigError as error:
                assert len(sizes) > 2, (seed, "the clock showed no time twice")
                assert "twice" in str(error), seed  # noqa: PT017
            else:
                window = windows_at([chain], time_ms)[-1]
                assert window.bounds(time_ms) == (revision, revision), seed


def test_time_that_the_clock_skipped_is_refused() -> None:
    chain = chain_of([(START_MS, 0), (START_MS + 10, 0), (START_MS + 20, DAY_MS)])
    with pytest.raises(ConfigError, match="does not record the state"):
        chosen(RestoreTarget(time_ms=START_MS + 60_000), chain)


def test_time_that_two_chains_recorded_with_different_states_is_refused() -> None:
    ahead, later = backup("ahead", 10, 90_000, 20, 99_000), backup("later", 30, 1000, 40, 200_000)
    with pytest.raises(ConfigError, match=r"twice. Pass --to-revision=10 or --to-revision=30"):
        chosen(RestoreTarget(time_ms=95_000), ahead, later)
    assert chosen(RestoreTarget(time_ms=150_000), ahead, later) == "later"


def test_backup_dated_ahead_does_not_vouch_for_times_after_a_later_revision() -> None:
    store = [once("a", 10, 1000, "one"), once("b", 10, DAY_MS, "one"), once("c", 20, 3000, "one")]
    with pytest.raises(ConfigError, match="does not record the state"):
        chosen(RestoreTarget(time_ms=4000), *store)
