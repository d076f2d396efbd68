import pytest

from tests.unit.idle_clock import idle_clock
from tests.unit.server.members import running

__all__ = ["idle_clock"]


@pytest.fixture
async def server(tmp_path):
    """A single member, whose data directory is `tmp_path`."""
    async with running(tmp_path) as server:
        yield server
