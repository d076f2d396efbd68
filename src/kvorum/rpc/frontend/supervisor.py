"""Supervises a member's frontend workers: start, restart after a crash, graceful stop.

A worker that dies drops its clients' connections, and they reconnect to another. A hung worker
blocks nothing else, and is killed after `SILENT_S_MAX` without a message.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from tempfile import TemporaryFile
from typing import IO, TYPE_CHECKING, Any, Final, cast

from kvorum.clock import monotonic_s
from kvorum.errors import ConfigError
from kvorum.logs.logger import Logger
from kvorum.rpc.acceptor import ACCEPTS_AT_ONCE_MAX
from kvorum.rpc.frontend.handover import (
    ALIVE,
    BEAT,
    BEAT_S,
    HELLO,
    LOG,
    MESSAGE_BYTES_MAX,
    STOP,
    TAKE,
    USAGE,
    ClientOrigin,
    decode_event,
)
from kvorum.rpc.frontend.member_side import FrontendDispatcher
from kvorum.rpc.frontend.setup import Setup
from kvorum.rpc.grpc.routing import GrpcApp
from kvorum.rpc.listener import DRAIN_S_MAX, ClientConnection, Listener
from kvorum.rpc.unix_sockets import remove_file
from kvorum.server.interfaces.clients import KvServer
from kvorum.tls.info import TlsInfo

if TYPE_CHECKING:
    from kvorum.tls.contexts import TlsServer

WORKER_MODULE: Final = "kvorum.rpc.frontend.worker"
SHARED_MEMORY: Final = "/dev/shm"
RESTART_INTERVAL_S: Final = 1.0
"""Minimum interval between restarts of a crashing worker."""
SILENT_S_MAX: Final = 10.0
"""Counted in heartbeats, so that a stall of the member itself does not count."""
STOP_S_MAX: Final = DRAIN_S_MAX + 2.0
"""Timeout for the workers' graceful stop."""


class FrontendSupervisor:
    """All frontend workers of a member.

    Args:
        count: number of workers.
        ports: the listening sockets; this object takes ownership.
        setup: each worker's configuration.
        app: provides the methods.
        server: serves fast-path requests in batches.
        listener: serves relayed streams; it has no port of its own.
        log: also receives the workers' log events.
        tls: the ports' TLS state. If the files are unusable, a worker starts with its last good
            ones.
    """

    def __init__(
        self,
        count: int,
        ports: Sequence[socket.socket],
        setup: Setup,
        *,
        app: GrpcApp,
        server: KvServer,
        listener: Listener,
        log: Logger,
        tls: TlsServer | None = None,
    ) -> None:
        self._tls = tls
        self._count = count
        self._ports = ports
        self._setup = setup
        self._app = app
        self._server = server
        self._listener = listener
        self._log = log
        self._is_stopping = False
        self._workers: set[FrontendWorker] = set()
        self._gone_cpu_s = 0.0

    def usage(self) -> dict[str, float]:
        """Return the workers' share of the process metrics."""
        workers = self._workers
        return {
            "process_cpu_seconds_total": self._gone_cpu_s + sum(one.cpu_s for one in workers),
            "process_resident_memory_bytes": sum(one.resident_bytes for one in workers),
        }

    async def start(self) -> None:
        """Start the workers, and wait until they accept connections.

        Raises:
            ConfigError: a worker failed to start.
        """
        for _ in range(self._count):
            self._begin()
        self._follow_tls_files()
        if not all(await asyncio.gather(*(worker.ready for worker in self._workers))):
            raise ConfigError(
                "a frontend worker exited during startup; check stderr, "
                "or start with --frontend-workers=0"
            )

    async def stop(self) -> None:
        """Stop accepting, and drain in-flight requests for up to `STOP_S_MAX`."""
        self._is_stopping = True
        for worker in tuple(self._workers):  # a worker that has just died is removed from the set
            worker.send_control(STOP)
        await self._listener.stop()
        if self._workers:
            await asyncio.wait([worker.gone for worker in self._workers], timeout=STOP_S_MAX)
        for worker in tuple(self._workers):
            worker.end()
        for port in self._ports:
            remove_file(port)
            port.close()

    def _begin(self) -> None:
        if not self._is_stopping:
            calls = FrontendDispatcher(self._app, self._server)
            with ExitStack() as stack:
                setup, copies = self._setup, {}
                if self._tls is not None:
                    files = self._tls.usable_files()
                    copies = {path: _copy(content, stack) for path, content in files.items()}
                    setup = setup._replace(tls_fallback=_with_copies(setup.tls, copies))
                descriptors = tuple(copies.values())
                self._workers.add(
                    FrontendWorker(
                        calls,
                        self._listener,
                        self._ports,
                        setup,
                        self._log,
                        self._gone,
                        descriptors,
                    )
                )

    def _follow_tls_files(self) -> None:
        # The workers do the handshakes. A fallback older than their files could undo a revocation.
        if self._tls is not None and not self._is_stopping:
            self._tls.usable_files()
            asyncio.get_running_loop().call_later(BEAT_S, self._follow_tls_files)

    def _gone(self, worker: FrontendWorker) -> None:
        self._workers.discard(worker)
        self._gone_cpu_s += worker.cpu_s
        if not self._is_stopping:
            self._log.warn("frontend worker exited; restarting it", pid=worker.pid)
            self._begin_later(max(0.0, worker.began_s + RESTART_INTERVAL_S - monotonic_s()))

    def _begin_later(self, wait_s: float) -> None:
        asyncio.get_running_loop().call_later(wait_s, self._begin_again)

    def _begin_again(self) -> None:
        try:
            self._begin()
        except OSError as error:  # out of file descriptors, memory or processes
            self._log.warn("failed to start a frontend worker; retrying", error=error)
            self._begin_later(RESTART_INTERVAL_S)


def _unnamed_file() -> IO[bytes]:
    """Open a file for a private key: in memory, if at all possible."""
    if hasattr(os, "memfd_create"):
        return open(os.memfd_create("tls"), "wb")
    return TemporaryFile(dir=SHARED_MEMORY if os.access(SHARED_MEMORY, os.W_OK) else None)


def _copy(content: bytes, stack: ExitStack) -> int:
    file = stack.enter_context(_unnamed_file())
    file.write(content)
    file.flush()
    return file.fileno()


def _with_copies(info: TlsInfo, copies: Mapping[str, int]) -> TlsInfo:
    paths = {path: f"/proc/self/fd/{descriptor}" for path, descriptor in copies.items()}
    return replace(
        info,
        cert_file=paths[info.cert_file],
        key_file=paths[info.key_file],
        trusted_ca_file=paths.get(info.trusted_ca_file, ""),
        crl_file=paths.get(info.crl_file, ""),
        client_cert_file="",
        client_key_file="",
    )


class FrontendWorker:
    """One frontend worker process. Starting it blocks the event loop for 1 to 2 ms.

    Attributes:
        ready: True once it accepts connections, False if it exited before that.
        gone: done once it has exited.
        cpu_s, resident_bytes: its last reported resource usage.
    """

    def __init__(
        self,
        calls: FrontendDispatcher,
        listener: Listener,
        ports: Sequence[socket.socket],
        setup: Setup,
        log: Logger,
        on_gone: Callable[[FrontendWorker], None],
        files: Sequence[int] = (),
    ) -> None:
        self.began_s = monotonic_s()
        self.cpu_s = self.resident_bytes = 0.0
        self._silent_s = 0.0
        self._ports = ports
        self._setup = setup
        self._calls = calls
        self._listener = listener
        self._log = log
        self._on_gone = on_gone
        self._loop = asyncio.get_running_loop()
        self.ready: asyncio.Future[bool] = self._loop.create_future()
        self.gone: asyncio.Future[None] = self._loop.create_future()
        self._opening: set[asyncio.Task[Any]] = set()
        link, its_link = socket.socketpair()
        self._control, its_control = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with its_link, its_control:
            inherited = (its_link.fileno(), its_control.fileno())
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", WORKER_MODULE, *map(str, inherited)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=(*inherited, *files),
                env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
            )
        self.pid = self._process.pid
        self._control.setblocking(False)
        self._loop.add_reader(self._control, self._heard)
        calls.on_lost = self.end
        self._open(link, lambda: calls)

    def send_control(self, message: bytes, ports: Sequence[socket.socket] = ()) -> None:
        """Send a control message to the worker."""
        try:
            socket.send_fds(self._control, [message], [port.fileno() for port in ports])
        except OSError:  # it is hung or has exited
            self.end()

    def end(self) -> None:
        """Kill the worker if it still runs, and clean up. Idempotent."""
        if self.gone.done():
            return
        self.gone.set_result(None)
        if not self.ready.done():
            self.ready.set_result(False)
        self._loop.remove_reader(self._control)
        self._control.close()
        self._calls.close()
        self._process.kill()
        self._loop.run_in_executor(None, self._process.wait)
        self._on_gone(self)

    def _beat(self) -> None:
        if self.gone.done():
            return
        self._silent_s += BEAT_S
        if self._silent_s > SILENT_S_MAX:
            self._log.warn("frontend worker is unresponsive; killing it", pid=self.pid)
            self.end()
        else:
            self.send_control(BEAT)
            self._loop.call_later(BEAT_S, self._beat)

    def _heard(self) -> None:
        for _ in range(ACCEPTS_AT_ONCE_MAX):
            try:
                data, descriptors, _, _ = socket.recv_fds(self._control, MESSAGE_BYTES_MAX, 1)
            except BlockingIOError:
                return
            except OSError:
                self.end()
                return
            self._take(data, descriptors)

    def _take(self, data: bytes, descriptors: list[int]) -> None:
        kind, rest = data[:1], data[1:]
        self._silent_s = 0.0
        if kind == TAKE and not descriptors:  # the kernel closed it, which the worker notices
            self._log.warn("failed to receive a frontend worker's connection: too many open files")
        elif kind == TAKE:
            extra = ClientOrigin.decode(rest).extra_info()
            self._open(
                socket.socket(fileno=descriptors[0]),
                lambda: _RelayedConnection(self._listener, extra),
            )
        elif kind == LOG:
            event = decode_event(rest)
            if self._log.takes(event.level, event.message):
                self._log.emit(event.level, event.message, event.fields, caller=event.caller)
        elif kind == HELLO:
            self.send_control(pickle.dumps(self._setup), self._ports)
        elif kind == ALIVE:
            self.cpu_s, self.resident_bytes = USAGE.unpack(rest)
            if not self.ready.done():
                self.ready.set_result(True)
                self._beat()
        else:
            self.end()

    def _open(self, connection: socket.socket, make_protocol: Callable[[], Any]) -> None:
        connection.setblocking(False)
        opening = self._loop.create_task(
            self._loop.connect_accepted_socket(make_protocol, connection)
        )
        self._opening.add(opening)
        opening.add_done_callback(self._opening.discard)


class _RelayedConnection(ClientConnection):
    """A client connection that a frontend worker relays."""

    __slots__ = ("_extra",)

    def __init__(self, listener: Listener, extra: Mapping[str, Any]) -> None:
        super().__init__(listener)
        self._extra = extra

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(cast("asyncio.Transport", _Transport(transport, self._extra)))


class _Transport:
    """Transport wrapper that reports the client's address and identity, not the worker's."""

    def __init__(self, transport: asyncio.BaseTransport, extra: Mapping[str, Any]) -> None:
        self._transport = transport
        self._extra = extra

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._extra.get(name, default)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)
