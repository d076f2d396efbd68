import pytest

from tests.unit.rpc.gateway_client import serve


@pytest.fixture
async def server():
    async with serve() as running:
        yield running
