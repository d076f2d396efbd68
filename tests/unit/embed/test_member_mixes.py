"""Members that emulate two versions come together, and propose only what the older can apply."""

from pathlib import Path
from typing import Any

import pytest

from kvorum.proto.capabilities import MEMBERSHIP_REQUESTS
from kvorum.server.membership import publish
from tests.support.mixes import ADJACENT, STEPS, Embedded, Mix, mixes, run, version_of

pytestmark = pytest.mark.usefixtures("forked_workers")

KINDS = [
    *((f"kvorum{running}", f"kvorum{newcomer}") for running, newcomer in ADJACENT),
    ("kvorum3.4", "kvorum"),
]


def in_its_tier(mix: Mix) -> Any:
    """A newcomer that is ahead does the most harm, above all where the requests change."""
    running, newcomer = version_of(mix.running), version_of(mix.newcomer)
    if newcomer <= running:
        return pytest.param(mix, marks=pytest.mark.extended)
    return pytest.param(
        mix, marks=() if newcomer == MEMBERSHIP_REQUESTS.since else pytest.mark.slow
    )


@pytest.mark.extended
@pytest.mark.parametrize("mix", list(map(in_its_tier, mixes(STEPS, KINDS))), ids=str)
async def test_raft_log_suits_the_oldest_member(
    mix: Mix, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publish, "VERSION_INTERVAL_S", 0.1)
    await run(mix, tmp_path, Embedded)
