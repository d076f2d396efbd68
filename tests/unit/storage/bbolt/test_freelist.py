"""The freelist finds a free run if there is one, although it skips blocks of pages."""

from random import Random

import pytest

from kvorum.storage.bbolt import freelist
from kvorum.storage.bbolt.freelist import Freelist
from tests.support.seeds import seeds


@pytest.mark.pure
def test_file_grows_only_without_a_free_run(monkeypatch):
    monkeypatch.setattr(freelist, "BLOCK_PAGES", 8)
    for seed in seeds(5):
        random, pages, runs = Random(seed), Freelist(2), []
        for txid in range(1, 200):
            pages.begin(txid, ())
            for _ in range(min(len(runs), random.randrange(6))):
                pages.drop(*runs.pop(random.randrange(len(runs))))
            for run in random.choices((1, 1, 2, 3, 4, 11), k=3):
                fits, high_water = b"\1" * run in pages._is_free, pages.high_water
                runs.append((pages.allocate(run), run))
                assert (pages.high_water == high_water) == fits
