"""Scans of space usage that can be interrupted and continued, and the most recent of them."""

import asyncio
from contextlib import aclosing, suppress

from kvorum.client import Client
from kvorum.errors import CompactedError, WireError
from kvorum.ops.keys.browse import Browser, intersect
from kvorum.ops.keys.history_scan import HistoryScan
from kvorum.ops.keys.pager import Range
from kvorum.ops.keys.reader import oldest_revision
from kvorum.ops.keys.usage_tree import UsageTree
from kvorum.proto.ranges import from_key_range
from kvorum.runtime.clock import since_boot_s

KEPT_MAX = 3


class Measurement:
    """One scan of the readable `ranges` under a prefix.

    Attributes:
        total: the number of keys, once they have been counted.
        wants_history: the scan goes on to the old revisions.
        has_history: it has counted them. Until then, the tree's figures of them mean nothing.
    """

    def __init__(self, prefix: bytes, ranges: list[Range]) -> None:
        self.tree, self.ranges = UsageTree(prefix), ranges
        self.begun_s = since_boot_s()
        self.total: int | None = None
        self.has_keys = self.wants_history = self.has_history = False
        self._start = b""
        self._history: HistoryScan | None = None
        self._lock = asyncio.Lock()

    @property
    def is_done(self) -> bool:
        return self.has_keys and (self.has_history or not self.wants_history)

    async def run(self, client: Client, browser: Browser, *, throttled: bool) -> None:
        """Continue where the last call was cancelled or failed. Concurrent calls take turns."""
        async with self._lock:
            if not self.has_keys:
                counting = asyncio.create_task(self._count(browser, throttled))
                try:
                    await self._read_keys(browser, throttled)
                finally:
                    counting.cancel()
                self.has_keys = True
            if not self.is_done:
                try:
                    await self._read_history(client, browser, throttled)
                except CompactedError:  # the second attempt has a whole interval of compaction
                    await self._read_history(client, browser, throttled)
                self.has_history = True

    def _remaining(self) -> list[Range]:
        return intersect(self.ranges, from_key_range(self._start))

    async def _count(self, browser: Browser, throttled: bool) -> None:
        if self.total is None:
            scanned = self.tree.root.usage.keys
            with suppress(WireError):  # the scan reports it
                self.total = scanned + await browser.count(self._remaining(), throttled=throttled)

    async def _read_keys(self, browser: Browser, throttled: bool) -> None:
        async with aclosing(browser.scan(self._remaining(), throttled=throttled)) as kvs:
            async for kv in kvs:
                self.tree.add_key(kv.key, len(kv.key) + len(kv.value))
                self._start = kv.key + b"\0"

    async def _read_history(self, client: Client, browser: Browser, throttled: bool) -> None:
        """Count each version that a write has replaced since the last compaction."""
        if self._history is None:
            keys = self.ranges[0]
            oldest = await oldest_revision(client, keys)
            newest = (await client.kv.get(keys[0], count_only=True)).header.revision
            self._history = HistoryScan(self.tree, self.ranges, oldest, newest)
        try:
            await self._history.run(client, browser, throttled=throttled)
        except CompactedError:
            self._history = None
            self.tree.clear_revisions()
            raise


class Measurements:
    """The most recent measurements. The one of all keys, the slowest to repeat, is dropped last."""

    def __init__(self) -> None:
        self._kept: list[Measurement] = []

    def find(self, prefix: bytes) -> Measurement | None:
        """Return the newest one that has figures of a prefix."""
        return next((one for one in reversed(self._kept) if one.tree.find(prefix)), None)

    def begin(self, prefix: bytes, ranges: list[Range]) -> Measurement:
        """Return a new measurement, which replaces those under its prefix."""
        self._kept = [one for one in self._kept if not one.tree.root.prefix.startswith(prefix)]
        if len(self._kept) >= KEPT_MAX:
            self._kept.remove(next(one for one in self._kept if one.tree.root.prefix))
        self._kept.append(Measurement(prefix, ranges))
        return self._kept[-1]
