"""Fixtures that several suites use."""

from collections.abc import Iterator

import pytest

from tests.support.certificates import Certificates
from tests.support.servers import Server, start_server


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    """A member with default settings, which the tests of a file share."""
    with start_server() as started:
        yield started
