"""The wait for a restarted member."""

import asyncio
from types import SimpleNamespace

import pytest

from kvorum.errors import UnavailableError
from kvorum.ops.upgrade.restart import MemberRestart


async def test_error_of_a_poll_ends_the_wait_even_if_a_client_would_retry_it() -> None:
    """Only the polls have a deadline, so the checks beside them must not outlive them."""

    async def look():
        raise UnavailableError("connection refused")

    restart = MemberRestart(SimpleNamespace(look=look), SimpleNamespace(label="m1"), None)
    async with asyncio.timeout(10):
        with pytest.raises(UnavailableError):
            await restart._wait_for("etcd 3.6", None, wait_s=1)
