from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from types import SimpleNamespace

import pytest

from kvorum.server import bootstrap
from kvorum.wal import Wal
from tests.dns import Zone


def use_wal_segments_of(size: int, patch: pytest.MonkeyPatch) -> None:
    """Set the size for the members in this process."""
    create, reopen = (partial(one, segment_bytes=size) for one in (Wal.create, Wal.open))
    patch.setattr(bootstrap, "Wal", SimpleNamespace(create=create, open=reopen))


@pytest.fixture(scope="package", autouse=True)
def small_wal_segments() -> Iterator[None]:
    """Many tests copy or read a data directory, which would have 128 MB of zeros."""
    with pytest.MonkeyPatch.context() as patch:
        use_wal_segments_of(4_000_000, patch)
        yield


@pytest.fixture
def zone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Zone]:
    """Replace the DNS and the hosts file of this process with empty ones, for the test to fill."""
    zone = Zone(tmp_path_factory.mktemp("etc"))
    with zone.installed():
        yield zone
