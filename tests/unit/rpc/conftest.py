import pytest

from tests.unit.rpc.peer import H2Client


@pytest.fixture
def client() -> H2Client:
    return H2Client()
