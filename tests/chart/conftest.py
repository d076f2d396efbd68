from __future__ import annotations

import pytest

from tests.compat.releases import FIRST_WITH_CHART


@pytest.fixture(scope="session")
def old_release():
    """The directory with the files of 0.4.0."""
    return FIRST_WITH_CHART.extract().folder
