"""Checks what the clients recorded against the store's history, which grpcio reads."""

from collections import defaultdict
from itertools import groupby

from kvorum.facade import Event
from kvorum.proto import kv_pb2
from kvorum.proto.rpc_pb2 import WatchCreateRequest
from tests.robustness.client_users import DATA, Record
from tests.support.calls import Calls

READ_S = 60.0


def read_history(target: str, last_revision: int) -> list[kv_pb2.Event]:
    create = WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=1)
    events: list[kv_pb2.Event] = []
    with Calls(target) as calls:
        for response in calls.watch(create, READ_S):
            events += response.events
            if events and events[-1].kv.mod_revision >= last_revision:
                break
    assert {event.kv.mod_revision for event in events} >= set(range(2, last_revision + 1))
    return [event for event in events if event.kv.mod_revision <= last_revision]


class History:
    """The store at each revision."""

    def __init__(self, events: list[kv_pb2.Event]) -> None:
        self.events: list[Event[str]] = []
        self.data: dict[int, dict[str, str]] = {1: {}}
        self.holder: dict[int, int | None] = {}
        """The token of the oldest key in the lock's queue."""
        self.revisions: defaultdict[str, set[int]] = defaultdict(set)
        """The revisions that wrote each value."""
        data: dict[str, str] = {}
        queue: dict[str, int] = {}
        for revision, changes in groupby(events, lambda event: event.kv.mod_revision):
            for change in changes:
                key, value = change.kv.key.decode(), change.kv.value.decode()
                is_deleted = change.type == kv_pb2.Event.DELETE
                if key.startswith(DATA):
                    self.events.append(Event(key, value, is_deleted, revision))
                if is_deleted:
                    del (data if key.startswith(DATA) else queue)[key]
                elif key.startswith(DATA):
                    data[key] = value
                    self.revisions[value].add(revision)
                else:
                    queue[key] = change.kv.create_revision
            self.data[revision] = dict(data)
            self.holder[revision] = min(queue.values(), default=None)

    def check(self, record: Record) -> None:
        self._check_writes(record)
        self._check_watches(record)
        self._check_caches(record)

    def _check_writes(self, record: Record) -> None:
        for value, revisions in self.revisions.items():
            assert len(revisions) == 1, f"{value} was written at each of {revisions}"
            assert value not in record.refused, f"{value} was refused, and written at {revisions}"
            if token := record.tokens.get(value):
                holder = self.holder[min(revisions)]
                assert holder == token, (
                    f"{value} was written by {token} while {holder} held the lock"
                )
        for value, revision in record.written.items():
            assert self.revisions[value] == {revision}, f"{value} is not at revision {revision}"

    def _check_watches(self, record: Record) -> None:
        for name, events in record.watches.items():
            for position, (seen, stored) in enumerate(zip(events, self.events, strict=False)):
                assert seen == stored, f"{name}: event {position} is {seen}, not {stored}"
            assert len(events) >= len(self.events), f"{name} lacks the last events"
        starts = {event.revision: index for index, event in reversed(list(enumerate(self.events)))}
        for events in record.short_watches:
            start = starts[events[0].revision]
            stored = self.events[start : start + len(events)]
            assert events == stored, f"a short watch saw {events}, not {stored}"

    def _check_caches(self, record: Record) -> None:
        for revision, contents in record.exact_snapshots:
            assert contents == self.data[revision], f"PrefixCache differs at revision {revision}"
        revisions = [revision for revision, _ in record.exact_snapshots]
        assert revisions == sorted(set(revisions)), "PrefixCache went back, or repeated an update"
        for name, snapshots in record.snapshots.items():
            revision = 1
            for lowest, contents in snapshots:
                revision = first = max(revision, lowest)
                while self.data.get(revision) != contents:
                    revision += 1
                    assert revision in self.data, (
                        f"{name}'s cache is at no revision from {first} on"
                    )
