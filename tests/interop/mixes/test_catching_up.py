"""A joining member is restarted before it has caught up, or needs the leader's snapshot."""

from pathlib import Path

from tests.interop.mixes.table import each_mix
from tests.support.mixes import Mix, Process, run


@each_mix("join_with_restart", "join_by_snapshot")
async def test_catching_up_ends_as_among_stock_members(mix: Mix, tmp_path: Path) -> None:
    await run(mix, tmp_path, Process)
