from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvorum.datadir import restore
from kvorum.server import bootstrap
from kvorum.storage.backend import Backend
from kvorum.wal import Wal
from tests.support import forked_worker
from tests.support.dns import Zone
from tests.support.programs import run_python
from tests.unit.idle_clock import idle_clock

__all__ = ["idle_clock"]


def use_wal_segments_of(size: int, patch: pytest.MonkeyPatch) -> None:
    """Set the size for the members in this process."""
    create, reopen = (partial(one, segment_bytes=size) for one in (Wal.create, Wal.open))
    for module in (bootstrap, restore):
        patch.setattr(module, "Wal", SimpleNamespace(create=create, open=reopen))


@pytest.fixture(scope="package", autouse=True)
def small_wal_segments() -> Iterator[None]:
    """Many tests copy or read a data directory, which would have 128 MB of zeros."""
    with pytest.MonkeyPatch.context() as patch:
        use_wal_segments_of(4_000_000, patch)
        yield


@pytest.fixture(scope="session")
def fork_server() -> None:
    """Start it now, since it would block a member's event loop for a second."""
    run_python("-m", "kvorum.cli.etcdctl", "version", check=True)


@pytest.fixture
def forked_workers(fork_server: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Spare the workers that this process starts their imports."""
    monkeypatch.setattr("kvorum.server.workers.pool.module_command", forked_worker.command)


@pytest.fixture
def backend(tmp_path: Path) -> Iterator[Backend]:
    with Backend.open(tmp_path / "db", fsync=False) as backend:
        yield backend


@pytest.fixture
def zone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Zone]:
    """Replace the DNS and the hosts file of this process with empty ones, for the test to fill."""
    zone = Zone(tmp_path_factory.mktemp("etc"))
    with zone.installed():
        yield zone
