"""Worker processes: their real `main` runs on a simulated thread."""

import asyncio
import importlib
import io
import os
from functools import partial
from math import inf

from kvorum.server.workers.output import WorkerOutput
from kvorum.server.workers.pool import Worker
from kvorum.server.workers.worker import NotWantedError
from tests.simulation.world.kernel import Kernel, Process, WaitQueue

START_S = 0.06
PIPE_BYTES = 32 * 1024


class WorkerProcess:
    """The `Popen` and the transport of a worker."""

    def __init__(self, kernel: Kernel, module: str, arguments: tuple[str, ...]) -> None:
        self.returncode: int | None = None
        self.stdin, self.stderr = io.BytesIO(), io.BytesIO()
        self.output = WorkerOutput(PIPE_BYTES)
        self.output.connection_made(self)
        self._kernel = kernel
        self._loop = asyncio.get_running_loop()
        self._parent = parent = kernel.thread.process
        self._exited = WaitQueue(kernel)
        self._process = process = Process(kernel, f"{parent.name}/worker", 1.0, parent.jitter_s)
        process.host, process.worker = parent.host, self
        arguments = tuple(self._inherit(one) if isinstance(one, int) else one for one in arguments)
        process.spawn(lambda: self._main(module, arguments))
        if (life_s := parent.host.worker_life_s()) < inf:
            kernel.after(life_s, self.kill)

    def _inherit(self, fd: int) -> int:
        own = os.dup(fd)
        self._process.resources[own] = partial(os.close, own)
        return own

    def _main(self, module: str, arguments: tuple[str, ...]) -> None:
        self._kernel.thread.sleep(START_S * self._process.rng.expovariate(1))
        self._exit(importlib.import_module(module).main(list(map(str, arguments))))

    def _exit(self, code: int) -> None:
        if self.returncode is None:
            self.returncode = code
            self.stderr.seek(0)
            self._process.kill()
            self._loop.call_soon(self.output.connection_lost, None)
            self._exited.notify()

    # In the worker, which outlives a killed member until it notices.

    def check_input(self) -> None:
        self._kernel.thread.sleep(0.005 * self._process.rng.expovariate(1))
        if not self._parent.is_alive:
            raise NotWantedError

    def write(self, data: bytes) -> int:
        for start in range(0, len(data), PIPE_BYTES):
            self._kernel.thread.sleep(0.005 * self._process.rng.expovariate(1))
            if not self._parent.is_alive:
                raise BrokenPipeError
            self._loop.call_soon(self.output.data_received, bytes(data[start : start + PIPE_BYTES]))
        return len(data)

    # In the member. The pipe has no limit.

    def kill(self) -> None:
        self._exit(-9)

    def wait(self) -> int:
        self._exited.wait(lambda: self.returncode is not None)
        return self.returncode

    def is_closing(self) -> bool:
        return False

    def close(self) -> None:
        """Do nothing."""

    pause_reading = resume_reading = close


async def start_worker(kernel: Kernel, module: str, *arguments: str, **_: object) -> Worker:
    worker = WorkerProcess(kernel, module, arguments)
    await asyncio.sleep(0)
    return Worker(worker, worker.output, worker)
