"""`ListWatch`: lists a range, and follows it through reconnects, compactions and restores."""

import asyncio
from collections.abc import Callable
from operator import itemgetter

from kvorum.client.background import result_of, stop
from kvorum.client.calls.call import Timeout
from kvorum.client.calls.classify import is_transient
from kvorum.client.history import KnownHistory
from kvorum.client.pages import read_range
from kvorum.client.resume_checks import ResumeChecks, Version
from kvorum.client.watcher import Watcher
from kvorum.errors import CompactedError, DatabaseDamagedError, FutureRevisionError, WireError
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse, WatchResponse
lazy from kvorum.client.client import Client

type Difference[VersionT: Version] = list[tuple[bytes, VersionT | None, KeyValue | None]]
"""For each key that has changed, in key order: what was kept of it, and what the store has."""


class ListWatch[VersionT: Version]:
    """The keys of a range. The owner calls `receive`, and at once passes each event to `apply`.

    The range is listed again after a compaction, and if the watcher or its `ResumeChecks` find that
    the cluster was restored.

    Args:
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
        """Runs `_recover`: in a task, or each cancelled `receive` would have to start over."""
        self._checks: ResumeChecks | None = None
        self._is_stopped = False
        self.history = KnownHistory()
        """The cluster ID, revision and term that the last list and later watchers have seen."""
        self.watcher: Watcher | None = None
        self.contents: dict[bytes, VersionT] = {}
        self.revision = 0
        """The revision at which the store had these contents."""
        self.lists_count = 0

    async def load(self, timeout_s: Timeout) -> None:
        """List the range, and watch from there. Otherwise `receive` does so, with retries."""
        kvs, header = await read_range(self._client, *self._keys, timeout_s=timeout_s)
        old, new = self.contents, dict[bytes, VersionT]()
        difference: Difference[VersionT] = []
        for kv in kvs:
            key = kv.key
            before = old.get(key)
            new[key] = kept = self._keep(kv)
            if before is None or before != kept:
                difference.append((key, before, kv))
        difference += [(key, before, None) for key, before in old.items() if key not in new]
        difference.sort(key=itemgetter(0))
        self.contents, self.revision = new, header.revision
        self.history = KnownHistory()
        self.history.add(header)
        self.lists_count += 1
        self._on_list(difference)
        self._watch()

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
        """Stop watching. Return the task of a recovery or a check, which the caller must stop."""
        self._is_stopped = True
        if self.watcher is not None:
            self.watcher.cancel()
        check = self._cancel_check()
        return self._recovery or check

    async def read_summary(self) -> RangeResponse:
        """Read the number of keys, and the one that was modified last."""
        request = RangeRequest(
            key=self._keys[0],
            range_end=self._keys[1],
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

    def _cancel_check(self) -> asyncio.Task[None] | None:
        task = None if self._checks is None else self._checks.task
        if task is not None:
            task.cancel()
        return task

    async def _recover(self, failure: WireError | None) -> None:
        """Resume the watch after a transient `failure`, and otherwise list again, with retries."""
        await stop(self._cancel_check())
        may_resume = False
        if (ended := self.watcher) is not None:
            ended.on_resumed = None  # the cycle would keep the old contents in memory
            if failure is not None and is_transient(failure):
                self.revision, may_resume = ended.next_revision - 1, True
            if ended.first_response is not None and not ended.compact_revision:
                self._backoff.reset()  # the last watcher has worked
        while True:
            if failure is not None:
                self._backoff.report(f"the watch of {self._keys[0]!r}", failure)
                await asyncio.sleep(self._backoff.next_delay_s())
            try:
                if may_resume:
                    self._watch(is_resumed=True)
                else:
                    await self.load(timeout_s=None)
                break
            except WireError as error:
                # Damage lasts until an operator acts, so the caller of a start must learn of it.
                is_stuck = isinstance(error, DatabaseDamagedError) and not self.lists_count
                if is_stuck or not is_recoverable(error):
                    raise
                failure = error
        self._recovery = None

    def _watch(self, *, is_resumed: bool = False) -> None:
        # Without `require_leader`, it would stay on a cut-off member behind a load balancer.
        self.watcher = watcher = self._client.watch(
            *self._keys,
            start_revision=self.revision + 1,
            prev_kv=self._prev_kv,
            require_leader=True,
        )
        self._checks = ResumeChecks(self._client, watcher, self.contents, self._keep)
        watcher.history, watcher.waits_for_leader = self.history, True
        watcher.on_resumed = self._checks.add
        if self._is_stopped:  # during the read
            watcher.cancel()
        elif is_resumed:
            self._checks.add()


def is_recoverable(error: WireError) -> bool:
    """Return whether a `ListWatch` outlasts `error`."""
    return is_transient(error) or isinstance(error, (CompactedError, FutureRevisionError))


def detached(kv: KeyValue) -> KeyValue:
    """Copy `kv`, which would otherwise keep its whole response in memory."""
    copy = KeyValue()
    copy.CopyFrom(kv)
    return copy
