"""The fixtures `etcd`, `async_etcd`, `etcd_server` and `etcd_cluster`.

pytest loads this module in every run, so it imports the rest of Kvorum only in the fixtures.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from types import ModuleType
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from kvorum.facade import AsyncEtcd, Etcd
    from kvorum.testing import EtcdCluster

MARKER_DEFAULTS = {"fresh": False, "auth": False, "tls": False, "flags": (), "size": 3}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("kvorum").addoption(
        "--etcd-binary", metavar="PATH", help="run the etcd fixtures on this etcd, not on Kvorum"
    )


def pytest_configure(config: pytest.Config) -> None:
    arguments = ", ".join(f"{name}={value}" for name, value in MARKER_DEFAULTS.items())
    config.addinivalue_line("markers", f"etcd({arguments}): configure the etcd fixtures")
    if binary := config.getoption("etcd_binary"):
        if (found := shutil.which(binary)) is None:
            raise pytest.UsageError(f"--etcd-binary: {binary} is not an executable")
        # Absolute, because a test may change the directory.
        config.option.etcd_binary = str(config.invocation_params.dir / found)
    # In its strict mode, pytest-asyncio runs only the fixtures that it has declared.
    declare = sys.modules.get("pytest_asyncio", pytest).fixture
    fixtures = ModuleType("kvorum-async")
    vars(fixtures)["async_etcd"] = declare(name="async_etcd")(_async_etcd)
    config.pluginmanager.register(fixtures)


def _read_markers(request: pytest.FixtureRequest) -> dict[str, Any]:
    options: dict[str, Any] = {}
    for marker in request.node.iter_markers("etcd"):
        if marker.args or marker.kwargs.keys() - MARKER_DEFAULTS.keys():
            raise TypeError(f"the etcd marker takes only the keywords {', '.join(MARKER_DEFAULTS)}")
        options = {**marker.kwargs, **options}  # the closest marker comes first, and wins
    return options


class _Servers:
    """Starts clusters, and keeps one member for the tests that can share it."""

    def __init__(self, directories: pytest.TempPathFactory, binary: str | None) -> None:
        self._directories, self._binary = directories, binary
        self._shared: EtcdCluster | None = None
        self.stack = ExitStack()

    def new(self, **options: Any) -> EtcdCluster:
        if sys.platform != "linux":
            pytest.fail(
                f"the etcd fixtures need Linux, and cannot run on {sys.platform}", pytrace=False
            )
        from kvorum.testing import EtcdCluster  # noqa: PLC0415

        options.pop("fresh", None)
        return EtcdCluster(self._directories.mktemp("etcd"), binary=self._binary, **options)

    def shared(self) -> EtcdCluster:
        if self._shared is None or not self._shared.reset():
            self._shared = None
            self.stack.close()
            self._shared = self.stack.enter_context(self.new())
        return self._shared


@pytest.fixture(scope="session")
def _etcd_servers(
    pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[_Servers]:
    servers = _Servers(tmp_path_factory, pytestconfig.getoption("etcd_binary"))
    with servers.stack:
        yield servers


@pytest.fixture
def etcd_server(request: pytest.FixtureRequest, _etcd_servers: _Servers) -> Iterator[EtcdCluster]:
    """Provide one member without keys or leases."""
    options = _read_markers(request)
    if options.pop("size", 1) != 1 and "etcd_cluster" not in request.fixturenames:
        raise TypeError("the etcd marker's size needs the fixture etcd_cluster")
    if any(options.values()):
        with _etcd_servers.new(**options) as server:
            yield server
    else:
        yield _etcd_servers.shared()


@pytest.fixture
def etcd_cluster(request: pytest.FixtureRequest, _etcd_servers: _Servers) -> Iterator[EtcdCluster]:
    """Provide a new cluster of three members, to kill, pause, restart and partition."""
    with _etcd_servers.new(**MARKER_DEFAULTS | _read_markers(request)) as cluster:
        yield cluster


@pytest.fixture
def _etcd_target(request: pytest.FixtureRequest) -> Any:
    has_cluster = "etcd_cluster" in request.fixturenames
    return request.getfixturevalue("etcd_cluster" if has_cluster else "etcd_server")


@pytest.fixture
def etcd(_etcd_target: EtcdCluster) -> Iterator[Etcd[str]]:
    """Provide an `Etcd` for `etcd_cluster` if the test uses it, and otherwise for `etcd_server`."""
    with _etcd_target.client() as client:
        yield client


async def _async_etcd(_etcd_target: EtcdCluster) -> AsyncIterator[AsyncEtcd[str]]:
    """Provide an `AsyncEtcd` for the same members as `etcd`."""
    async with _etcd_target.async_client() as client:
        yield client
