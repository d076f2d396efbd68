"""Coroutines for the compiled modules, which must not define any (docs/internals/hot-path.md)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn

from kvorum.errors import WireError


async def completion_of(start: Callable[[], object]) -> None:
    """Call `start`, and wait for its result if that is a Future."""
    result = start()
    if isinstance(result, asyncio.Future):
        await result


async def raise_after(
    start: Callable[[], asyncio.Future[Any]] | None, error: WireError
) -> NoReturn:
    """Raise `error` once the work has succeeded or failed. A cancellation leaves it running."""
    if start is not None:
        with suppress(WireError):
            await asyncio.shield(start())
    raise error
