"""Members of two versions found a cluster."""

from pathlib import Path

from tests.interop.mixes.table import each_mix
from tests.support.mixes import Mix, Process, run


@each_mix("found", "found_late")
async def test_founding_ends_as_among_stock_members(mix: Mix, tmp_path: Path) -> None:
    await run(mix, tmp_path, Process)
