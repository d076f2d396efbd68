"""Checks that a resumed watch continues the history that it has followed.

A watch alone misses a restore if the new history has already passed its revision. So the store must
have had our number of keys, and our newest key, at the revision where the watch resumed. Asking for
the store's own newest key would find more, but stock etcd loads all values to sort a range.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple, Protocol

from kvorum.client.background import spawn
from kvorum.client.errors import ClusterRestoredError
from kvorum.client.watcher import Watcher
from kvorum.proto.kv_pb2 import Event, KeyValue
lazy from kvorum.client.client import Client


class Version(Protocol):
    """What the owner of a watch keeps of a key."""

    @property
    def mod_revision(self) -> int: ...


class _Expected(NamedTuple):
    revision: int
    keys_count: int
    newest: tuple[bytes, Version] | None


class ResumeChecks:
    """The checks of one watcher, which buffers later events but withholds them until they pass.

    `contents` has what `keep` returns for each key, after the events delivered so far.
    """

    def __init__(
        self,
        client: Client,
        watcher: Watcher,
        contents: Mapping[bytes, Version],
        keep: Callable[[KeyValue], Version],
    ) -> None:
        self._client, self._watcher, self._contents, self._keep = client, watcher, contents, keep
        self._queue: deque[_Expected] = deque()
        """The checks that have not begun: the watch may resume again during one."""
        self.task: asyncio.Task[None] | None = None
        """Runs the checks, whether or not the watch is being read. None if all have passed."""

    def add(self) -> None:
        """Start a check of the revision that the watcher has reached."""
        expected, watcher = self._expect(), self._watcher
        if expected not in self._queue:
            self._queue.append(expected)
        if self.task is None:
            watcher._withhold_after(expected.revision)
            self.task = spawn(self._run(), "kvorum-resume", watcher._reject_withheld)

    def _expect(self) -> _Expected:
        """Return what the store must have had at the watcher's revision, buffer included."""
        contents = dict(self._contents)
        for event in self._watcher._buffered_events():
            if event.type == Event.PUT:
                contents[event.kv.key] = self._keep(event.kv)
            else:
                contents.pop(event.kv.key, None)
        newest = max(contents.items(), key=lambda item: item[1].mod_revision, default=None)
        return _Expected(self._watcher.next_revision - 1, len(contents), newest)

    async def _run(self) -> None:
        backoff, activity = self._client.transport.backoff(), "the check of a resumed watch"
        while self._queue:
            expected = self._queue.popleft()
            self._watcher._withhold_after(expected.revision)
            if not await backoff.persist(activity, partial(self._is_stored, expected)):
                raise ClusterRestoredError
        self._watcher._withhold_after(None)  # all have passed, so deliver everything
        self.task = None

    async def _is_stored(self, expected: _Expected) -> bool:
        # The read also fails if the very next revision was compacted. A member accepts a watch from
        # there, but without the previous values, and an old one without the deletions.
        read = partial(self._client.kv.get, revision=expected.revision, timeout_s=None)
        if (await read(*self._watcher.keys, count_only=True)).count != expected.keys_count:
            return False
        if expected.newest is None:
            return True
        key, version = expected.newest
        return [self._keep(kv) for kv in (await read(key)).kvs] == [version]
