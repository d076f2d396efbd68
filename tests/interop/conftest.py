"""Fixtures of the comparisons with stock etcd."""

import pytest

from tests.support.fixtures import certificates, server
from tests.support.params import stock_versions
from tests.support.stock import BinDir, require_stock

__all__ = ["certificates", "server"]  # fixtures


@pytest.fixture(scope="module", params=stock_versions("3.4", "3.5"))
def bin_dir(request: pytest.FixtureRequest) -> BinDir:
    return require_stock(request.param)
