import pytest

from tests.support.server.members import running


@pytest.fixture
async def server(tmp_path):
    """A single member, whose data directory is `tmp_path`."""
    async with running(tmp_path) as server:
        yield server
