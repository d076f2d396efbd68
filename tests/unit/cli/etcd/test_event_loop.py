"""The server's event loop at a thread limit."""

import asyncio
import threading
from contextlib import ExitStack

from kvorum.cli.etcd.event_loop import run_loop
from tests.support.exhaustion import no_thread_left


def test_jobs_at_thread_limit_wait_for_a_thread_and_loop_closes():
    async def main() -> int:
        limit.enter_context(no_thread_left())
        released, loop = threading.Event(), asyncio.get_running_loop()
        try:
            jobs = [loop.run_in_executor(None, released.wait) for _ in range(3)]
        finally:
            released.set()
        return sum(await asyncio.gather(*jobs))

    with ExitStack() as limit:
        assert run_loop(main()) == 3
