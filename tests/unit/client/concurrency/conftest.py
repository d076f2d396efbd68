from collections.abc import AsyncIterator, Iterator

import pytest

from kvorum.client import Client, Session
from tests.support.servers import Server, start_server


@pytest.fixture(scope="module")
def member() -> Iterator[Server]:
    with start_server(extra_flags=["--unsafe-no-fsync"]) as server:
        yield server


@pytest.fixture
async def client(member: Server) -> AsyncIterator[Client]:
    async with Client([member.target]) as client:
        yield client


@pytest.fixture
async def session(client: Client) -> AsyncIterator[Session]:
    async with client.session() as session:
        yield session
