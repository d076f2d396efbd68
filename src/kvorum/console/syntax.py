"""Highlighting and syntax checks in bounded time, by a `kvorum.console.lexer` process."""

import asyncio
import atexit
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from kvorum.runtime.children import module_command, module_environment

COMMAND = module_command("kvorum.console.lexer")
UNCHECKED = "The syntax could not be checked: a value is too large or too deeply nested."


class _Worker:
    """Starts at the first request, and again after it has exited at its deadline."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._thread = ThreadPoolExecutor(1)  # its own, so a queue here delays nothing else
        atexit.register(self._stop)

    async def ask(self, *request: str) -> Any:
        """Return the result of a function of the worker; None if it has none in time."""
        return await asyncio.wrap_future(self._thread.submit(self._exchange, request))

    def _exchange(self, request: tuple[str, ...]) -> Any:
        if self._process and self._process.poll() is not None:
            self._stop()
        try:
            process = self._process = self._process or subprocess.Popen(
                COMMAND,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                env=module_environment(),
            )
            assert process.stdin is not None
            assert process.stdout is not None
            process.stdin.write(f"{json.dumps(request)}\n".encode())
            process.stdin.flush()
            return json.loads(process.stdout.readline())
        except OSError, ValueError:
            self._stop()
            return None

    def _stop(self) -> None:
        process, self._process = self._process, None
        if process:
            with suppress(OSError), process:
                process.kill()


_WORKER = _Worker()


async def highlight(text: str, language: str, key: str) -> list[list[str | int]]:
    """Return `[kind, UTF-16 length]` for the start of a text. An empty `language` is guessed."""
    return await _WORKER.ask("tokens", text, language, key) or []


async def syntax_warning(before: str, after: str) -> str:
    """Return a warning if `after` would replace valid JSON or YAML with something invalid."""
    warning: str | None = await _WORKER.ask("problem", before, after)
    return UNCHECKED if warning is None else warning
