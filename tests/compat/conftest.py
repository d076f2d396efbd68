import pytest

from tests.support.params import extended
from tests.support.releases import LAST_RELEASE, RELEASES, Release

# Between them, these two write every version of each format, except of the journal.
PARAMS = [one if one in (RELEASES[1], LAST_RELEASE) else extended(one) for one in RELEASES]


@pytest.fixture(scope="session", params=PARAMS, ids=lambda release: release.commit[:7])
def release(request: pytest.FixtureRequest) -> Release:
    return request.param.extract()


@pytest.fixture(scope="session")
def last_release() -> Release:
    return LAST_RELEASE.extract()
