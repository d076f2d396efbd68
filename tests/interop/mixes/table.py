"""The pairs of kinds. The steps are spread over several files, so that they run in parallel."""

from typing import Any

import pytest

from kvorum.proto.versions import EMULATED_MINORS
from tests.support.mixes import ADJACENT, mixes, version_of

FAR_BELOW_DEFAULT = EMULATED_MINORS[: EMULATED_MINORS.index(version_of("kvorum").short) - 1]
KINDS = [
    *((f"stock{running}", f"kvorum{newcomer}") for running, newcomer in ADJACENT),
    *((f"kvorum{running}", f"stock{newcomer}") for running, newcomer in ADJACENT),
    # A user who forgets --emulated-version must not lose the cluster.
    *((f"stock{running}", "kvorum") for running in FAR_BELOW_DEFAULT),
]


def each_mix(*steps: str) -> Any:
    """Parametrize `mix` with these steps for all pairs, in the extended tier."""
    cells = [pytest.param(mix, marks=pytest.mark.extended) for mix in mixes(steps, KINDS)]
    return pytest.mark.parametrize("mix", cells, ids=str)
