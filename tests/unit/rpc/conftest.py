import pytest

from tests.support.rpc.peer import H2Client


@pytest.fixture
def client() -> H2Client:
    return H2Client()
