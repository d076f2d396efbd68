import pytest

from tests.unit.peer.transports import A, B, Endpoint


@pytest.fixture
async def a():
    async with Endpoint(A) as endpoint:
        yield endpoint


@pytest.fixture
async def b():
    async with Endpoint(B) as endpoint:
        yield endpoint
