from __future__ import annotations

import pytest

from tests.compat.releases import RELEASES, Release


@pytest.fixture(scope="session", params=RELEASES, ids=lambda release: release.commit[:7])
def release(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Release:
    return request.param.extract(tmp_path_factory.mktemp("release"))
