"""Other processes that read the member's database beside it: to copy it, to hash it.

A worker is a module that is run with the file's path. It writes one byte to standard output as soon
as it reads one transaction of the file, then its result, if it has one; the exit code is 0, or the
reason is the last line on standard error. Its standard input is held open by the member and never
written: when it ends, so should the worker.

A worker that reads keeps the pages of its transaction from being used again, so the file grows by
what is written meanwhile.
"""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from kvorum.errors import Code, StatusError, StoppedError
from kvorum.server.workers.worker import READY
from kvorum.storage import Backend, CommitFailedError

COMMIT_POLL_S: Final = 0.002
ERROR_BYTES_MAX: Final = 4096
OUTPUT_BYTES_MAX: Final = 64 * 1024


async def wait_committed(backend: Backend, is_stopped: Callable[[], bool]) -> None:
    """Return when everything that was applied before the call is committed.

    Raises:
        StatusError: it could not be written.
        StoppedError: the member is stopping.
    """
    try:
        batch = backend.expedite()
        while backend.settled_count < batch:
            if is_stopped():
                raise StoppedError
            backend.maybe_commit_nowait()
            await asyncio.sleep(COMMIT_POLL_S)
    except CommitFailedError as error:
        raise StatusError(Code.INTERNAL, f"etcdserver: {error}") from error
    if is_stopped():
        raise StoppedError


class Worker(NamedTuple):
    """A worker that runs. Whoever started it closes `transport` and ends the process."""

    process: subprocess.Popen[bytes]
    output: asyncio.StreamReader
    transport: asyncio.BaseTransport
    """Of the output."""


async def start_worker(
    module: str, *arguments: str, output_bytes_max: int = OUTPUT_BYTES_MAX
) -> Worker:
    """Start a module's process. It finds its modules where this one has them.

    Costs 1 to 2 ms on the loop: by vfork, so a large member pays no more than a small one.
    Twice `output_bytes_max` is held of what it writes and nobody has read.
    """
    # Not by `connect_read_pipe`: uvloop 0.24 closes the descriptor of a pipe, and Python's file
    # closes the same number again, after a cancellation much later. Meanwhile it is another file's:
    # a segment of the log, or the database.
    ours, written = socket.socketpair()
    with written:
        process = subprocess.Popen(  # noqa: ASYNC220 - asyncio's would know it by a pipe
            # -P: what lies in the working directory is none of its modules.
            [sys.executable, "-P", "-m", module, *arguments],
            stdin=subprocess.PIPE,
            stdout=written.fileno(),
            stderr=subprocess.PIPE,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
        )
    output = asyncio.StreamReader(limit=output_bytes_max)
    try:
        transport, _ = await asyncio.get_running_loop().connect_accepted_socket(
            lambda: asyncio.StreamReaderProtocol(output), ours
        )
    except BaseException:
        process.kill()
        process.communicate()
        raise
    return Worker(process, output, transport)


def failure_reason(process: subprocess.Popen[bytes]) -> str:
    """Why a worker, which has ended, did so before its work was done."""
    assert process.stderr is not None
    text = process.stderr.read(ERROR_BYTES_MAX).decode("utf-8", "replace").strip()
    return text.rsplit("\n", 1)[-1] or f"its process ended with {process.returncode}"


class OpeningGate:
    """Keeps the database file under its name while another process opens it.

    A worker opens the file and its table of readers by their names. Both must be of one file, so
    the names may not move to another file in between: many may be opening, or one be replacing.
    """

    def __init__(self) -> None:
        self._changed = asyncio.Condition()
        self._opening = 0
        self._replacing = False

    @asynccontextmanager
    async def opening(self) -> AsyncIterator[None]:
        """From before a process is started until it has opened the file."""
        async with self._changed:
            await self._changed.wait_for(lambda: not self._replacing)
            self._opening += 1
        try:
            yield
        finally:
            async with self._changed:
                self._opening -= 1
                self._changed.notify_all()

    @asynccontextmanager
    async def replacing(self) -> AsyncIterator[None]:
        """While another file takes the name. Who wants to open next waits for it."""
        async with self._changed:
            await self._changed.wait_for(lambda: not self._replacing)
            self._replacing = True
        try:
            async with self._changed:
                await self._changed.wait_for(lambda: self._opening == 0)
            yield
        finally:
            async with self._changed:
                self._replacing = False
                self._changed.notify_all()


class DatabaseWorkers:
    """The workers of one member, and the gate for all who open its database.

    Args:
        backend: the database.
    """

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._running: set[subprocess.Popen[bytes]] = set()
        self._stopped = False
        self.gate = OpeningGate()

    async def run(self, module: str, *arguments: str) -> str:
        """Run a worker to its end, with everything in it that was applied before the call.

        Returns:
            What it wrote.

        Raises:
            StatusError: it failed.
            StoppedError: the member is stopping.
        """
        await wait_committed(self._backend, lambda: self._stopped)
        return await self._run(module, os.fspath(self._backend.path), *arguments)

    async def run_beside(self, module: str, *arguments: str) -> str:
        """Run a worker that does not read the member's database; as `run`."""
        if self._stopped:
            raise StoppedError
        return await self._run(module, *arguments)

    async def _run(self, module: str, *arguments: str) -> str:
        loop = asyncio.get_running_loop()
        async with self.gate.opening():
            process, reader, transport = await start_worker(module, *arguments)
            self._running.add(process)
            try:
                await reader.read(len(READY))
            except BaseException:
                transport.close()
                await self._end(process)
                raise
        try:
            output = await reader.read()
            code = await loop.run_in_executor(None, process.wait)
            self._check(process, code)
        finally:
            transport.close()
            await self._end(process)
        return output.decode()

    async def stop(self) -> None:
        """End every worker."""
        self._stopped = True
        for process in tuple(self._running):
            process.kill()

    def _check(self, process: subprocess.Popen[bytes], code: int) -> None:
        if self._stopped:
            raise StoppedError
        if code != 0:
            reason = failure_reason(process)
            raise StatusError(Code.UNKNOWN, f"etcdserver: a worker failed: {reason}")

    async def _end(self, process: subprocess.Popen[bytes]) -> None:
        self._running.discard(process)
        process.kill()
        await asyncio.get_running_loop().run_in_executor(None, process.wait)
        for pipe in (process.stdin, process.stderr):
            assert pipe is not None
            pipe.close()
        if not self._stopped:
            self._backend.forget_dead_readers()
