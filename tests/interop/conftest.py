"""Fixtures of the comparisons with stock etcd."""

from collections.abc import Iterator

import pytest

from tests.certificates import Certificates
from tests.interop.params import stock_versions
from tests.servers import Server, start_server
from tests.stock import BinDir, require_stock


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    """A member with default settings, which the tests of a file share."""
    with start_server() as started:
        yield started


@pytest.fixture(scope="module", params=stock_versions("3.4", "3.5"))
def bin_dir(request: pytest.FixtureRequest) -> BinDir:
    return require_stock(request.param)
