import pytest

from tests.support.releases import FIRST_WITH_CHART, RELEASES


@pytest.fixture(scope="session")
def old_release():
    """The directory with the files of 0.4.0."""
    return FIRST_WITH_CHART.extract().folder


@pytest.fixture(scope="session")
def release_0_5_0():
    """The directory with its files."""
    return RELEASES[5].extract().folder
