from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.dns import Zone


@pytest.fixture
def zone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Zone]:
    """Replace the DNS and the hosts file of this process with empty ones, for the test to fill."""
    zone = Zone(tmp_path_factory.mktemp("etc"))
    with zone.installed():
        yield zone
