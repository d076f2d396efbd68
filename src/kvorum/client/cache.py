"""`PrefixCache`: a local copy of the keys under a prefix."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from itertools import groupby
from typing import TYPE_CHECKING, Self

from kvorum.client.background import LoopEvent, spawn, stop
from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.client.calls.classify import is_transient
from kvorum.client.errors import ClientClosedError, DeadlineExceededError
from kvorum.client.mirror import Mirror
from kvorum.client.pages import read_range
from kvorum.client.watcher import Watcher
from kvorum.errors import (
    CompactedError,
    FutureRevisionError,
    NoLeaderError,
    WireError,
)
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.ranges import prefix_range
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse, ResponseHeader

if TYPE_CHECKING:
    from kvorum.client.client import Client

_log = logging.getLogger("kvorum.client")


@dataclass(frozen=True, slots=True)
class Change:
    """A change of one key in a `PrefixCache`. `old` is None for a new key, `new` for a deletion."""

    key: bytes
    old: KeyValue | None
    new: KeyValue | None


class PrefixCache(Mapping[bytes, KeyValue]):
    """A read-only mapping of the keys under `prefix`, which a watch keeps up to date.

    Use `async with`, or `start` and `close`. Between two awaits it equals the store at `revision`.
    After a compaction or a restore it lists the keys again. Once it can no longer be updated,
    because it is closed or its permission was revoked, reading it raises that error.

    Args:
        client: The client to read with.
        prefix: The prefix. Keys in the mapping include it.
        on_change: Called after each update: with all keys at first, then with the changes of each
            revision, and with the net difference after a new list. Exceptions are logged.
    """

    def __init__(
        self,
        client: Client,
        prefix: bytes,
        *,
        on_change: Callable[[list[Change]], object] | None = None,
    ) -> None:
        self._client = client
        self._prefix = prefix
        self._on_change = on_change
        self._kvs: dict[bytes, KeyValue] = {}
        self._lists_count = 0
        self._may_resume = False
        self._updated = asyncio.Event()
        self._error: WireError | None = None
        self._task: asyncio.Task[None] | None = None
        self.revision = 0
        """The revision at which the store had these contents."""

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __getitem__(self, key: bytes) -> KeyValue:
        return self._contents()[key]

    def __iter__(self) -> Iterator[bytes]:
        return iter(sorted(self._contents()))

    def __len__(self) -> int:
        return len(self._contents())

    async def start(self, *, timeout_s: Timeout = DEFAULT) -> None:
        """Load the keys, and start following changes. `timeout_s` limits reaching the cluster."""
        if self._task is not None:
            raise RuntimeError("the cache has already been started")
        request = self._summary_request()
        request.count_only = True
        await self._client.kv.range(request, timeout_s=timeout_s)
        self._updated = LoopEvent()
        self._task = spawn(self._run(), "kvorum-cache", self._fail)
        try:
            await self._wait(lambda: self._lists_count > 0)
        except BaseException:
            try:
                await self.close()
            finally:  # so that it can be started again
                self._task = self._error = None
                self._kvs, self._lists_count, self._may_resume = {}, 0, False
            raise

    async def close(self) -> None:
        """Stop following changes."""
        self._error = self._error or ClientClosedError()
        self._updated.set()
        await stop(self._task)

    async def sync(self, *, timeout_s: Timeout = DEFAULT) -> None:
        """Wait until the cache reflects every write that completed before this call.

        The member scans the prefix for this, but sends only one key.
        """
        if timeout_s is DEFAULT:
            timeout_s = self._client.transport.options.timeout_s
        self._contents()
        revision, lists_count = self.revision, self._lists_count
        try:
            async with asyncio.timeout(timeout_s):
                summary = await self._client.kv.range(self._summary_request(), timeout_s=None)
                current = summary.header.revision

                def has_passed() -> bool:
                    # After a restore, `revision` counts only once the keys were listed again.
                    is_comparable = current >= revision or self._lists_count > lists_count
                    return is_comparable and self.revision > current

                await self._wait(lambda: has_passed() or self._matches(summary))
        except TimeoutError:
            raise DeadlineExceededError from None

    def _contents(self) -> dict[bytes, KeyValue]:
        if self._task is not None and self._task.get_loop().is_closed():
            self._fail(ClientClosedError())
        if self._error is not None:
            raise self._error.with_traceback(None)
        if not self._lists_count:
            raise RuntimeError("the cache is not loaded: start it first")
        return self._kvs

    async def _wait(self, condition: Callable[[], bool]) -> None:
        while self._error is None and not condition():
            self._updated.clear()
            await self._updated.wait()
        self._contents()

    def _fail(self, error: WireError) -> None:
        if self._error is None and not isinstance(error, ClientClosedError):
            _log.error("the cache of %r has stopped: %s", self._prefix, error)
        self._error = self._error or error
        self._updated.set()

    def _summary_request(self, revision: int = 0) -> RangeRequest:
        """Build the request for the number of keys and the one that was modified last."""
        key, range_end = prefix_range(self._prefix)
        return RangeRequest(
            key=key,
            range_end=range_end,
            revision=revision,
            limit=1,
            sort_order=RangeRequest.DESCEND,
            sort_target=RangeRequest.MOD,
        )

    def _matches(self, summary: RangeResponse) -> bool:
        if summary.count != len(self._kvs):
            return False
        return all(self._kvs.get(kv.key) == kv for kv in summary.kvs)

    async def _run(self) -> None:
        backoff = self._client.transport.backoff()
        while True:
            try:
                await self._follow(await self._resume() or await self._list())
                backoff.reset()
            except WireError as error:
                if not (
                    is_transient(error) or isinstance(error, (CompactedError, FutureRevisionError))
                ):
                    raise
                backoff.report("the update of a cache", error)
                await asyncio.sleep(backoff.next_delay_s())

    async def _resume(self) -> Watcher | None:
        """Watch from `revision` if the store still has our contents there.

        A watch alone misses a restore if the new history has already passed its revision.
        """
        if not self._may_resume:
            return None
        try:
            summary = await self._client.kv.range(
                self._summary_request(self.revision), timeout_s=None
            )
        except (CompactedError, FutureRevisionError):
            return None
        if not self._matches(summary):
            return None
        return self._watch(summary.header)

    def _watch(self, read: ResponseHeader) -> Watcher:
        watcher = Mirror(self._client, self._prefix, self.revision).changes(require_leader=True)
        watcher.history.add(read)
        return watcher

    async def _list(self) -> Watcher:
        kvs, header = await read_range(self._client, *prefix_range(self._prefix), timeout_s=None)
        new = {kv.key: _detached(kv) for kv in kvs}
        old, self._kvs = self._kvs, new
        self._lists_count += 1
        changes = (Change(key, old.get(key), new.get(key)) for key in sorted(old.keys() | new))
        self._publish(header.revision, [change for change in changes if change.old != change.new])
        return self._watch(header)

    async def _follow(self, watcher: Watcher) -> None:
        """Apply changes until the watch has had to reconnect.

        The watch requires a leader. Otherwise, with a load balancer as the only endpoint, it would
        stay on a member that is cut off.
        """
        self._may_resume = False
        watcher.on_resumed = watcher.cancel
        try:
            async with watcher:
                async for response in watcher:
                    for revision, events in groupby(response.events, lambda e: e.kv.mod_revision):
                        self._publish(revision, [self._apply(event) for event in events])
        except NoLeaderError:
            self.revision, self._may_resume = watcher.next_revision - 1, True
            raise
        self.revision, self._may_resume = watcher.next_revision - 1, True

    def _apply(self, event: Event) -> Change:
        key = event.kv.key
        change = Change(
            key, self._kvs.pop(key, None), _detached(event.kv) if event.type == Event.PUT else None
        )
        if change.new is not None:
            self._kvs[key] = change.new
        return change

    def _publish(self, revision: int, changes: list[Change]) -> None:
        self.revision = revision
        self._updated.set()
        if changes and self._on_change is not None:
            try:
                self._on_change(changes)
            except (Exception, asyncio.CancelledError):  # only an `await` could be cancelled
                _log.exception("the callback of the cache of %r failed", self._prefix)


def _detached(kv: KeyValue) -> KeyValue:
    """Copy `kv`, which would otherwise keep its whole response in memory."""
    copy = KeyValue()
    copy.CopyFrom(kv)
    return copy
