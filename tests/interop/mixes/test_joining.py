"""A voter or a learner joins a cluster of another version."""

from pathlib import Path

from tests.interop.mixes.table import each_mix
from tests.support.mixes import Mix, Process, run


@each_mix("join", "join_as_learner")
async def test_joining_ends_as_among_stock_members(mix: Mix, tmp_path: Path) -> None:
    await run(mix, tmp_path, Process)
