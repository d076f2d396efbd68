"""Checks the recorded outcomes (`Mix.is_refused`). Run it when a stock binary changes."""

from pathlib import Path

import pytest

from tests.support.mixes import ADJACENT, STEPS, Mix, Process, mixes, run

KINDS = [(f"stock{running}", f"stock{newcomer}") for running, newcomer in ADJACENT]


@pytest.mark.soak
@pytest.mark.parametrize("mix", list(mixes(STEPS, KINDS)), ids=str)
async def test_stock_members_end_as_recorded(mix: Mix, tmp_path: Path) -> None:
    await run(mix, tmp_path, Process)
