"""The write transaction: all changes of one Raft entry, in one main revision.

Source: docs/facts/disk.md, "Revisions".
"""

from typing import TYPE_CHECKING, Final

from kvorum.mvcc.events import Event
from kvorum.mvcc.keyvalue import encode_put, encode_tombstones, mod_field
from kvorum.mvcc.revision import sub_suffix, tombstone_rows
from kvorum.runtime.clock import let_threads_run
from kvorum.storage.buckets import KEY

if TYPE_CHECKING:
    from kvorum.mvcc.store import Store


_FIRST_SUFFIX: Final = sub_suffix(0)
LARGE_CHANGES: Final = 10_000
"""A revision this large sorts its own rows, so that no watcher blocks the event loop for that."""


class WriteTxn:
    """A write transaction, from `Store.begin` to `end`. There is one at a time.

    Reads see its changes at once, and there is no rollback: validate before the first change.

    Cost: begin, put and end take 4 µs for an existing key and 7 µs for a new one in pure Python.
    """

    __slots__ = ("_changes", "_events", "_main", "_main_bytes", "_mod_field", "_store")

    def __init__(self, store: Store) -> None:
        self._store = store
        self._main = main = store.revision + 1
        self._main_bytes = main.to_bytes(8, "big")
        self._mod_field = mod_field(main)
        self._changes = 0
        self._events: list[Event] | None = [] if store.watched else None

    @property
    def revision(self) -> int:
        """The current revision for reads: the transaction's own once it has written."""
        return self._main if self._changes else self._main - 1

    def put(self, key: bytes, value: bytes, lease: int = 0) -> int:
        """Put a key and attach it to `lease` (0: none). Returns the main revision.

        The caller has checked that the lease exists.
        """
        store, main, changes = self._store, self._main, self._changes
        self._changes = changes + 1
        let_threads_run()
        row = self._main_bytes + sub_suffix(changes)
        create, version = store.index.put(key, row, main)
        stored = encode_put(key, create, self._mod_field, version, value, lease)
        store.backend.put(KEY, row, stored)
        counters = store.counters
        counters.puts += 1
        counters.put_bytes += len(key) + len(value)
        if lease or store.leases:
            store.attach(key, lease)
        if self._events is not None:
            self._events.append(Event(False, key, stored, main, create, version))  # not a delete
        return main

    def delete_range(self, start: bytes, end: bytes | None) -> int:
        """Delete a range's live keys in key order, each with its own sub revision.

        `end` is exclusive: None for `start` alone, b"" for unbounded. Returns the number of keys.
        """
        store, first = self._store, self._changes
        store.counters.deletes += 1
        keys = store.index.live_keys(start, end)
        if not keys:
            return 0
        self._changes = first + len(keys)
        rows = tombstone_rows(self._main_bytes, first, len(keys))
        store.index.delete(keys, rows, self._main)
        tombstones = encode_tombstones(keys)
        for row, tombstone in zip(rows, tombstones, strict=True):
            store.backend.put(KEY, row, tombstone)
            let_threads_run()  # lets the heartbeat thread run
        if store.leases:
            for key in keys:
                store.attach(key, 0)  # detaches it from its lease
        if self._events is not None:
            main, mod = self._main, self._mod_field
            self._events += [
                Event(True, key, tombstone + mod, main)  # a delete
                for key, tombstone in zip(keys, tombstones, strict=True)
            ]
        return len(keys)

    def end(self) -> None:
        """Advance the store's revision if anything changed, and notify watchers."""
        store = self._store
        store.writer = None
        if self._changes:
            store.revision = self._main
            if self._changes >= LARGE_CHANGES:
                store.backend.prepare_scan(KEY)  # see `LARGE_CHANGES`
            if store.on_events is not None:
                store.on_events(self._main, self._events or ())


def put_fast(store: Store, key: bytes, value: bytes, lease: int = 0) -> None:
    """Put one key in its own transaction (fast path). The lease must exist.

    Inlined, it takes half as long as `WriteTxn`.
    """
    assert store.writer is None
    main = store.revision + 1
    row = main.to_bytes(8, "big") + _FIRST_SUFFIX
    create, version = store.index.put(key, row, main)
    stored = encode_put(key, create, mod_field(main), version, value, lease)
    store.backend.put(KEY, row, stored)
    counters = store.counters
    counters.puts += 1
    counters.put_bytes += len(key) + len(value)
    if lease or store.leases:
        store.attach(key, lease)
    store.revision = main
    if store.on_events is not None:
        events = [Event(False, key, stored, main, create, version)] if store.watched else []
        store.on_events(main, events)
