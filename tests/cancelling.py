"""Cancellation as anyio, and so Starlette and FastAPI, deliver it."""

from __future__ import annotations

import asyncio
from typing import Any


def cancel_repeatedly(task: asyncio.Task[Any]) -> None:
    """Cancel `task` in every iteration of the event loop, until it has ended."""
    if task.cancel():
        task.get_loop().call_soon(cancel_repeatedly, task)
