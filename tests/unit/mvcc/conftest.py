from collections.abc import Iterator

import pytest

from tests.support.mvcc.stores import Client, open_client


@pytest.fixture
def client() -> Iterator[Client]:
    """A new store with the leases 7 and 8."""
    with open_client(7, 8) as opened:
        yield opened
