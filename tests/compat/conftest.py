from __future__ import annotations

import pytest

from tests.compat.releases import RELEASES, Release

# The first two commits are both 0.1.0, for which the later one stands in CI.
PARAMS = (pytest.param(RELEASES[0], marks=pytest.mark.extended), *RELEASES[1:])


@pytest.fixture(scope="session", params=PARAMS, ids=lambda release: release.commit[:7])
def release(request: pytest.FixtureRequest) -> Release:
    return request.param.extract()
