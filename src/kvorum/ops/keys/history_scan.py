"""The space that replaced and deleted values take, found without `prev_kv`.

A watch sends a revision as one response, so with `prev_kv` a member would load all values of a
deleted prefix at once. Instead, the history is a sum, which needs no memory for each key:

    the keys at the oldest revision + the later puts - the keys at the newest revision
"""

from collections.abc import Callable
from contextlib import aclosing

from kvorum.client import Client
from kvorum.ops.keys.browse import Browser, intersect
from kvorum.ops.keys.pager import Range
from kvorum.ops.keys.reader import changes
from kvorum.ops.keys.usage_tree import UsageTree
from kvorum.proto.kv_pb2 import Event
from kvorum.proto.ranges import from_key_range


class HistoryScan:
    """Counts the values that the revisions `(oldest, newest]` have replaced or deleted.

    Until it has ended, the tree's revisions include current values.
    """

    def __init__(self, tree: UsageTree, ranges: list[Range], oldest: int, newest: int) -> None:
        self._tree, self._ranges = tree, ranges
        self._oldest, self._newest = oldest, newest
        self._starts = {oldest: b"", newest: b""}
        """The next key at each revision whose keys are unfinished."""
        self._replayed = dict.fromkeys(ranges, oldest)
        """The last counted revision of each range."""

    async def run(self, client: Client, browser: Browser, *, throttled: bool) -> None:
        """Continue where the last call was cancelled or failed.

        Raises:
            CompactedError: a compaction has overtaken it, so it can never end.
        """
        if self._oldest == self._newest:
            return
        await self._read_keys(browser, self._oldest, self._tree.add_revision, throttled)
        for keys in self._ranges:
            await self._read_puts(client, keys)
        await self._read_keys(browser, self._newest, self._tree.remove_revision, throttled)

    async def _read_keys(
        self, browser: Browser, revision: int, count: Callable[[bytes, int], None], throttled: bool
    ) -> None:
        if revision not in self._starts:  # an earlier call has finished it
            return
        remaining = intersect(self._ranges, from_key_range(self._starts[revision]))
        async with aclosing(browser.scan(remaining, revision=revision, throttled=throttled)) as kvs:
            async for kv in kvs:
                count(kv.key, len(kv.key) + len(kv.value))
                self._starts[revision] = kv.key + b"\0"
        del self._starts[revision]

    async def _read_puts(self, client: Client, keys: Range) -> None:
        async with aclosing(changes(client, keys, self._replayed[keys], self._newest)) as events:
            async for event in events:  # those of one revision arrive without a suspension
                kv = event.kv
                if event.type == Event.PUT:
                    self._tree.add_revision(kv.key, len(kv.key) + len(kv.value))
                self._replayed[keys] = kv.mod_revision
        self._replayed[keys] = self._newest
