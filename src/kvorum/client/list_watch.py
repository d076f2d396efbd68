"""`ListWatch`: lists a range, and follows it through reconnects, compactions and restores."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Generic, Protocol, TypeVar

from kvorum.client.background import result_of
from kvorum.client.calls.call import Timeout
from kvorum.client.calls.classify import is_transient
from kvorum.client.pages import read_range
from kvorum.client.watcher import Watcher
from kvorum.errors import CompactedError, FutureRevisionError, WireError
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse, ResponseHeader, WatchResponse

if TYPE_CHECKING:
    from kvorum.client.client import Client


class _Version(Protocol):
    @property
    def mod_revision(self) -> int: ...


VersionT = TypeVar("VersionT", bound=_Version)

Difference = list[tuple[bytes, VersionT | None, KeyValue | None]]
"""For each key that has changed, in key order: what was kept of it, and what the store has."""


class ListWatch(Generic[VersionT]):
    """The keys of a range. The owner calls `receive`, and passes each event to `apply`.

    A watch alone misses a restore if the new history has already passed its revision. So a watcher
    ends when it has had to reconnect, and the next one starts only if the store had our contents at
    that revision. Otherwise the range is listed again.

    Args:
        client: The client to read with.
        keys: The range.
        keep: Returns what to keep of a key. That must differ for different values.
        on_list: Called after each list.
        prev_kv: Whether events have the previous value.
    """

    def __init__(
        self,
        client: Client,
        keys: tuple[bytes, bytes],
        keep: Callable[[KeyValue], VersionT],
        on_list: Callable[[Difference[VersionT]], None],
        *,
        prev_kv: bool = False,
    ) -> None:
        self._client, self._keys, self._prev_kv = client, keys, prev_kv
        self._keep, self._on_list = keep, on_list
        self._backoff = client.transport.backoff()
        self._recovery: asyncio.Task[None] | None = None
        """A task of its own, or each short `receive` would have to start over."""
        self._is_stopped = False
        self.watcher: Watcher | None = None
        self.contents: dict[bytes, VersionT] = {}
        self.revision = 0
        """The revision at which the store had these contents."""
        self.lists_count = 0

    async def load(self, timeout_s: Timeout) -> None:
        """List the range, and watch from there. Otherwise `receive` does so, with retries."""
        kvs, header = await read_range(self._client, *self._keys, timeout_s=timeout_s)
        old, new = self.contents, {kv.key: self._keep(kv) for kv in kvs}
        changed = {kv.key: kv for kv in kvs if old.get(kv.key) != new[kv.key]}
        self.contents, self.revision = new, header.revision
        self.lists_count += 1
        keys = sorted([*changed, *old.keys() - new.keys()])
        self._on_list([(key, old.get(key), changed.get(key)) for key in keys])
        self._watch(header)

    async def receive(self) -> WatchResponse | None:
        """Return the next response, or None after a recovery or a stop. It may be cancelled."""
        watcher, failure = self.watcher, None
        if watcher is not None and self._recovery is None:
            try:
                if (response := await anext(watcher, None)) is not None:
                    return response
            except WireError as error:
                if not is_recoverable(error):
                    raise
                failure = error
        if self._is_stopped or watcher is not self.watcher:  # another caller may have recovered
            return None
        if self._recovery is None:
            self._recovery = asyncio.create_task(self._recover(failure), name="kvorum-list")
        recovery = self._recovery
        await asyncio.wait([recovery])
        if not self._is_stopped:
            await result_of(recovery)
        return None

    def apply(self, event: Event) -> VersionT | None:
        """Update the contents, and return what was kept of the key before."""
        kv = event.kv
        old, self.revision = self.contents.pop(kv.key, None), kv.mod_revision
        if event.type == Event.PUT:
            self.contents[kv.key] = self._keep(kv)
        return old

    def stop(self) -> asyncio.Task[None] | None:
        """Stop watching. Return the task of a recovery, which the caller must stop."""
        self._is_stopped = True
        if self.watcher is not None:
            self.watcher.cancel()
        return self._recovery

    async def read_summary(self, revision: int = 0) -> RangeResponse:
        """Read the number of keys, and the one that was modified last."""
        request = RangeRequest(
            key=self._keys[0],
            range_end=self._keys[1],
            revision=revision,
            limit=1,
            sort_order=RangeRequest.DESCEND,
            sort_target=RangeRequest.MOD,
        )
        return await self._client.kv.range(request, timeout_s=None)

    def matches(self, summary: RangeResponse) -> bool:
        """Return whether the contents have that many keys, and the same newest one."""
        return summary.count == len(self.contents) and all(
            self.contents.get(newest.key) == self._keep(newest)
            and newest.mod_revision == max(kept.mod_revision for kept in self.contents.values())
            for newest in summary.kvs
        )

    async def _recover(self, failure: WireError | None) -> None:
        may_resume = False
        if self.watcher is not None and (failure is None or is_transient(failure)):
            self.revision, may_resume = self.watcher.next_revision - 1, True
            if self.watcher.first_response is not None:
                self._backoff.reset()
        while True:
            if failure is not None:
                self._backoff.report(f"the watch of {self._keys[0]!r}", failure)
                await asyncio.sleep(self._backoff.next_delay_s())
            try:
                if not (may_resume and await self._resume()):
                    await self.load(None)
                break
            except WireError as error:
                if not is_recoverable(error):
                    raise
                failure = error
        self._recovery = None

    async def _resume(self) -> bool:
        # The read also fails if the very next revision was compacted. A member would accept a watch
        # from there, but without the previous values, and an old one without the deletions.
        try:
            summary = await self.read_summary(self.revision)
        except (CompactedError, FutureRevisionError):
            return False
        if is_same := self.matches(summary):
            self._watch(summary.header)
        return is_same

    def _watch(self, read: ResponseHeader) -> None:
        # Without `require_leader`, it would stay on a cut-off member behind a load balancer.
        self.watcher = watcher = self._client.watch(
            *self._keys,
            start_revision=self.revision + 1,
            prev_kv=self._prev_kv,
            require_leader=True,
        )
        watcher.history.add(read)
        watcher.on_resumed = watcher.cancel
        if self._is_stopped:  # during the read
            watcher.cancel()


def is_recoverable(error: WireError) -> bool:
    """Return whether a `ListWatch` outlasts `error`."""
    return is_transient(error) or isinstance(error, (CompactedError, FutureRevisionError))


def detached(kv: KeyValue) -> KeyValue:
    """Copy `kv`, which would otherwise keep its whole response in memory."""
    copy = KeyValue()
    copy.CopyFrom(kv)
    return copy
