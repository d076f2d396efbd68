"""A client that writes all the time, and knows what it was told is written."""

import asyncio
from collections.abc import Sequence

from kvorum.client import Client, ClientOptions
from kvorum.errors import WireError
from tests.support.calls import Calls
from tests.support.robustness.worker import Worker
from tests.support.waiting import wait_until

PAUSE_S = 0.1
"""Between writes, except while a test waits for them."""
FOLLOW_S = 0.2


class Writer(Worker):
    """Writes `writer/<number>` one after the other while the block runs.

    Args:
        follow_members: ask the cluster for its members now and then, as they are replaced.
        timeout_s: after which a write counts as failed.
    """

    def __init__(
        self, endpoints: Sequence[str], *, follow_members: bool = False, timeout_s: float = 2.0
    ) -> None:
        self._endpoints = list(endpoints)
        self._options = ClientOptions(
            timeout_s=timeout_s, auto_sync_interval_s=FOLLOW_S if follow_members else None
        )
        self._awaited = 0
        self.acknowledged: list[int] = []
        self.failures: list[str] = []

    def wait_written(self, count: int = 1) -> None:
        """Wait until `count` more writes are acknowledged."""
        total = self._awaited = len(self.acknowledged) + count
        wait_until(lambda: len(self.acknowledged) >= total, lambda: self.failures[-3:])

    def _run(self) -> None:
        asyncio.run(self._write())

    async def _write(self) -> None:
        number = 0
        async with Client(self._endpoints, options=self._options) as client:
            while not self._stop.is_set():
                number += 1
                try:
                    await client.kv.put(b"writer/%d" % number, b"%d" % number)
                except WireError as error:
                    self.failures.append(error.message)
                else:
                    self.acknowledged.append(number)
                    if len(self.acknowledged) < self._awaited:
                        continue
                await asyncio.sleep(PAUSE_S)

    def missing(self, target: str) -> set[int]:
        """Acknowledged writes that the member at `target` does not have."""
        with Calls(target) as calls:
            found = calls.get(b"writer/", b"writer0").kvs
        return set(self.acknowledged) - {int(one.value) for one in found}
