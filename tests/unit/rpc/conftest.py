import pytest

from tests.unit.idle_clock import idle_clock
from tests.unit.rpc.peer import H2Client

__all__ = ["idle_clock"]


@pytest.fixture
def client() -> H2Client:
    return H2Client()
