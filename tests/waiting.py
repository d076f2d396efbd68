"""A deadline for one awaitable."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

T = TypeVar("T")


async def in_time(awaitable: Awaitable[T], timeout_s: float) -> T:
    """Like `asyncio.wait_for`, but never loses a cancellation, as that does before Python 3.12."""
    async with asyncio.timeout(timeout_s):
        return await awaitable
