"""A whole member as an object.

    config = Config(data_dir="data", listen_client_urls=("http://127.0.0.1:0",))
    async with Member(config) as member:
        print(member.client_urls)

Opening binds the ports first, then the files, so that a port in use is told before anything is
written; the client port answers when the member has a leader and has published itself.
"""

from __future__ import annotations

import asyncio
import gc
import stat
import sys
from functools import partial
from pathlib import Path
from typing import Final

from kvorum.cluster.urls import parse_url
from kvorum.config.config import Config
from kvorum.config.gates import feature_values
from kvorum.config.options import LEAVE_ETCD
from kvorum.embed.bootstrap import find_founding
from kvorum.embed.export_on_stop import leave_directory
from kvorum.embed.listeners import Serving, Sockets
from kvorum.embed.network import PeerNetwork
from kvorum.embed.startup_log import start_fields
from kvorum.embed.tls import Security
from kvorum.logs.logger import Logger
from kvorum.logs.outputs import stdlib_logger
from kvorum.peer.metrics import peer_values
from kvorum.peer.service import PeerService, not_started
from kvorum.rpc.listener import Listener
from kvorum.server.apply.quota import log_quota
from kvorum.server.bootstrap import DIRECTORY_MODE, Founding, open_member
from kvorum.server.server import EtcdServer

GC_THRESHOLDS: Final = (50_000, 20, 50)
"""Young collections are rare and old ones rarer: what a request makes dies by reference count."""

SWITCH_INTERVAL_S: Final = 0.001
"""The log's and the committer's threads want the interpreter for short turns; at the default of
5 ms a commit of 10,000 rows beside a busy loop takes 500 to 900 ms, at 1 ms 130 to 190."""

REUSED_BYTES: Final = 4 << 20
"""Once glibc has freed a block of this size, it keeps up to twice as much for the next use. Else it
gives each long answer's memory back, and a list spends a tenth of its time on new pages. Source:
mallopt(3), M_MMAP_THRESHOLD."""


class Member:
    """One member. `start` and `stop`, or an `async with` block, run it on the current loop.

    Args:
        config: see `kvorum.config.config.Config`.
        log: where it tells what happens; None: the standard library's logger `kvorum`.
    """

    def __init__(self, config: Config, log: Logger | None = None) -> None:
        self.config = config
        self.log = log or stdlib_logger()
        self.client_urls: tuple[str, ...] = ()
        """What it listens on, with the ports that were bound."""
        self.http_urls: tuple[str, ...] = ()
        self.metrics_urls: tuple[str, ...] = ()
        self._server: EtcdServer | None = None
        self._peer: Listener | None = None
        self._serving: Serving | None = None
        self._security: Security | None = None

    async def __aenter__(self) -> Member:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    @property
    def server(self) -> EtcdServer:
        """The running server.

        Raises:
            RuntimeError: the member has not been started.
        """
        if self._server is None:
            raise RuntimeError("the member is not running: start it first")
        return self._server

    @property
    def id(self) -> int:
        return self.server.member_id

    async def start(self) -> None:
        """Return when clients are served.

        Raises:
            ConfigError: a port or the data directory cannot be used.
            CorruptionError: something in the data directory is damaged.
        """
        config, log = self.config, self.log
        if config.memory_mlock:
            from kvorum.embed.memory import lock_memory  # noqa: PLC0415 - few need ctypes

            lock_memory()
        security = self._security = Security(config, log)
        sockets = Sockets(config, security, log)
        self.client_urls = sockets.client_urls
        self.http_urls, self.metrics_urls = sockets.http_urls, sockets.metrics_urls
        try:
            await self._start_server(sockets, security)
        except BaseException as error:
            # Stopped while it waits for the others, it is stopped in order all the same.
            await self._stop(in_order=isinstance(error, asyncio.CancelledError))
            if self._peer is not None:  # it is there before the server
                await self._peer.stop()
            sockets.close()
            raise

    async def _start_server(self, sockets: Sockets, security: Security) -> None:
        config, log = self.config, self.log
        log.info("starting an etcd server", **start_fields(config))
        warn_of_permissions(config.data_path, log)
        peer = self._peer = Listener(
            sockets.peer, not_started, None, config=config, secured=sockets.secured, log=log
        )
        await peer.start()
        founding = await find_founding(config, security, log)
        log_quota(log, config.quota_backend_bytes, config.quota_bytes)
        server, network = _open_server(config, security, founding, self.client_urls, log)
        self._server = server
        service = PeerService(network.transport, server.raft_api, server.peer_api, log)
        server.counters.sources.append(partial(peer_values, network.transport, service.figures))
        server.counters.sources.append(partial(feature_values, config))
        server.counters.sources.append(security.values)
        security.watch_expiry()
        peer.answer_with(service)
        serving = self._serving = Serving(config, sockets, server.api, server.callers, log)
        server.membership.leadership.on_leader_lost = serving.services.finish_leaderless
        await serving.start_metrics()
        await server.start()
        await serving.start_clients()

    async def stop(self) -> None:
        """Stop serving, write down what is applied, close the files. A second call does nothing.

        Where stock etcd is to have the directory next, it is brought into that one's format, which
        takes about 10 s per GiB: see `kvorum.embed.export_on_stop`.
        """
        await self._stop(in_order=True)

    async def _stop(self, *, in_order: bool) -> None:
        server, self._server = self._server, None
        if server is None:
            return
        self.log.info("closing etcd server", name=self.config.name)
        if self._security is not None:
            self._security.stop()
        await server.leave()
        if self._serving is not None:
            await self._serving.stop()  # first: requests under way end with the others' help
        server.stopping.set()
        server.transport.stop()
        if self._peer is not None:
            await self._peer.stop()
        await server.stop()
        if in_order and not server.failed.done():
            target, is_asked = (
                server.state.cluster.downgrade_target,
                server.upkeep.exports_on_shutdown,
            )
            if target or is_asked or self.config.format_on_stop == LEAVE_ETCD:
                await leave_directory(self.config, target, self.log)
        self.log.info("closed etcd server", name=self.config.name)

    async def wait_failed(self) -> None:
        """Wait for an error that ends the member (a disk that fails), and raise it."""
        await asyncio.shield(self.server.failed)


def warn_of_permissions(directory: Path, log: Logger) -> None:
    """Tell that a data directory is open to others; what we make ourselves is not."""
    try:
        mode = directory.stat().st_mode
    except OSError:
        return  # there is none yet, or opening it says what is wrong
    if stat.S_IMODE(mode) != DIRECTORY_MODE:
        log.warn(
            "check file permission",
            error=f'directory "{directory}" exist, but the permission is "{stat.filemode(mode)}". '
            'The recommended permission is "-rwx------" to prevent possible unprivileged access '
            "to the data",
        )


def _open_server(
    config: Config,
    security: Security,
    founding: Founding,
    client_urls: tuple[str, ...],
    log: Logger,
) -> tuple[EtcdServer, PeerNetwork]:
    """Open the data, and keep the interpreter out of the way of requests from then on.

    What is read back stays: looking for garbage in it would double the time of a start. And what a
    request makes dies by its reference count. A host program lives well with these settings.
    """
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    bytes(REUSED_BYTES)  # made to be freed
    gc.disable()
    try:
        opened = open_member(config, founding, log)
        try:
            network = PeerNetwork(config, security, opened.member_id, opened.cluster.id, log)
            advertised = _advertised(config, client_urls)
            return EtcdServer(config, opened, log, network, advertised), network
        except BaseException:
            opened.close()
            raise
    finally:
        gc.freeze()
        gc.set_threshold(*GC_THRESHOLDS)
        gc.enable()


def _advertised(config: Config, bound: tuple[str, ...]) -> tuple[str, ...]:
    """What clients are told to connect to: with the ports that were bound, where any would do."""
    urls = config.advertise_client_urls
    return bound if any(parse_url(url).is_any_port for url in urls) else urls


__all__ = ["Config", "Member"]
