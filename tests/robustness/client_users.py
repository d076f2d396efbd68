"""Applications that use `Etcd` or `AsyncEtcd` during faults, and record what they were told."""

import asyncio
import itertools
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from kvorum import AsyncEtcd, Etcd, LockLostError
from kvorum.client import Client, PrefixCache, prefix_range
from kvorum.errors import LeaseNotFoundError, UnavailableError
from kvorum.facade import Event, LockTimeoutError

DATA = "data/"
LOCK = "lock"
KEYS = [f"{DATA}{number}" for number in range(6)]
LOCK_TTL_S = 2


@dataclass(slots=True)
class Record:
    """What all users saw. Every written value is unique."""

    written: dict[str, int] = field(default_factory=dict)
    """The revision of each acknowledged value."""
    refused: set[str] = field(default_factory=set)
    """Values that the client said were certainly not written."""
    tokens: dict[str, int] = field(default_factory=dict)
    """The fencing token that guarded each value."""
    watches: dict[str, list[Event[str]]] = field(default_factory=dict)
    """The events of the watches that lasted the whole run."""
    short_watches: list[list[Event[str]]] = field(default_factory=list)
    snapshots: dict[str, list[tuple[int, dict[str, str]]]] = field(default_factory=dict)
    """Each cache's contents over time, with the lowest revision that they may be from."""
    exact_snapshots: list[tuple[int, dict[str, str]]] = field(default_factory=list)
    """The revision and contents of a `PrefixCache`."""
    holders: set[Any] = field(default_factory=set)
    counts: Counter[str] = field(default_factory=Counter)

    @property
    def revision(self) -> int:
        return max(self.written.values(), default=0)


class User:
    """One client. The methods of an `Etcd` are called from threads."""

    def __init__(self, etcd: Etcd | AsyncEtcd, record: Record, seed: int, pause_s: float) -> None:
        self.etcd = etcd
        self.name = type(etcd).__name__
        self.is_stopping = False
        self._record = record
        self._rng = random.Random(f"{seed} {self.name}")
        self._pause_s = pause_s
        self._values = (f"{self.name}-{number}" for number in itertools.count())

    async def call(self, method: Callable[..., Any], *args: object, **kwargs: object) -> Any:
        if isinstance(self.etcd, Etcd):
            return await asyncio.to_thread(method, *args, **kwargs)
        return await method(*args, **kwargs)

    async def start(self) -> None:
        """Start the watches and the cache that last the whole run."""
        etcd = self.etcd

        def events(kind: str) -> list[Event[str]]:
            return self._record.watches.setdefault(f"{self.name} {kind}", [])

        self._iterated = events("iterator")
        self._watch = await self.call(etcd.watch_prefix, DATA)
        await self.call(etcd.watch_prefix, DATA, callback=events("callback").append)
        self.cache = await self.call(etcd.cache, DATA)

    async def repeat(self, step: Callable[[], Awaitable[object]]) -> None:
        while not self.is_stopping:
            await step()
            await self._pause()

    async def iterate(self) -> None:
        """Read the watch until the client is closed."""
        if isinstance(self.etcd, Etcd):
            await asyncio.to_thread(self._iterated.extend, self._watch)
        else:
            async for event in self._watch:
                self._iterated.append(event)

    async def write(self, hold: Any = None) -> int:
        """Put a key, or change three at once. Return the revision, or 0 if there is none."""
        record, t, value = self._record, self.etcd.transactions, next(self._values)
        first, second, third = self._rng.sample(KEYS, 3)
        if hold is not None:
            record.tokens[value] = hold.token
        try:
            if self._rng.random() < 0.5:
                revision = await self.call(self.etcd.put, first, value, guard=hold)
            else:
                changes = [t.put(first, value), t.delete(second), t.put(third, value)]
                revision = (
                    await self.call(self.etcd.transaction, [], changes, guard=hold)
                ).revision
        except LockLostError:
            record.refused.add(value)
            record.counts["fenced writes"] += 1
            return 0
        except UnavailableError as error:
            if not error.maybe_done:
                record.refused.add(value)
            record.counts["uncertain writes" if error.maybe_done else "refused writes"] += 1
            return 0
        record.written[value] = revision
        record.counts[f"{self.name} {'writes' if hold is None else 'guarded writes'}"] += 1
        return revision

    async def watch_briefly(self) -> None:
        """Start a watch, write, and wait for the event."""
        try:
            watch = await self.call(self.etcd.watch_prefix, DATA)
        except UnavailableError:
            return
        revision, events = await self.write(), []
        while revision and (not events or events[-1].revision < revision):
            events.append(await self.call(watch.poll))
        await self.call(watch.cancel)
        if events:
            assert events[-1].revision == revision, f"{self.name}: a new watch missed {revision}"
            self._record.short_watches.append(events)

    async def read_cache(self) -> None:
        revision = 0
        if self._rng.random() < 0.3:
            with suppress(UnavailableError):
                before = self._record.revision
                await self.call(self.cache.sync)
                revision = before
        self._record.snapshots.setdefault(self.name, []).append((revision, self.cache.snapshot()))

    async def hold_lock(self) -> None:
        record = self._record
        lock = self.etcd.lock(LOCK, ttl_s=LOCK_TTL_S, timeout_s=self._rng.choice([0, 0.5, 10, 10]))
        try:
            hold = await self.call(lock.acquire)
        except LockTimeoutError, LockLostError, LeaseNotFoundError, UnavailableError:
            return
        record.counts["acquisitions"] += 1
        record.holders.add(hold)
        held = [holder.token for holder in record.holders if holder.is_held]
        assert len(held) <= 1, f"the hold is held with each of the tokens {held}"
        await self.write(hold)
        if overstays := self._rng.random() < 0.3:
            record.holders.remove(hold)
            await self._lose(hold.token)
        await self._pause()
        await self.write(hold)
        record.counts["overstays"] += overstays
        record.holders.discard(hold)
        try:
            await self.call(hold.release)
        except LockLostError:
            record.counts["lost locks"] += 1

    async def _lose(self, token: int) -> None:
        """Delete a holder's key without its knowledge, so that only the guard can stop it."""

        async def delete(client: Client) -> None:
            for kv in (await client.kv.get(*prefix_range(LOCK.encode()))).kvs:
                if kv.create_revision == token:
                    await client.kv.delete(kv.key)

        with suppress(UnavailableError):
            await self.call(self.etcd.call, delete)

    async def _pause(self) -> None:
        await asyncio.sleep(self._rng.uniform(0, 2 * self._pause_s))


def recording_cache(client: Client, record: Record) -> PrefixCache:
    """Return a cache that records its contents after each update."""

    def on_change(_: object) -> None:
        contents = {key.decode(): kv.value.decode() for key, kv in cache.items()}
        record.exact_snapshots.append((cache.revision, contents))

    cache = PrefixCache(client, DATA.encode(), on_change=on_change)
    return cache
