"""Adjusts a restore of Kubernetes objects so that the control plane does not delete them again.

The last stored value of an object is often a terminating one, and what it depended on may have been
deleted with it. So:

- a value with a deletion timestamp is replaced by the last one without;
- a deleted namespace or CustomResourceDefinition is restored with the objects that need it;
- a reference to a deleted owner is dropped, as `kubectl delete --cascade=orphan` would have.
  Restoring the owner instead would start workloads that were not requested.

Source: docs/facts/kubernetes.md, "Deletion".
"""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import aclosing
from dataclasses import replace
from typing import Any, Final

from kvorum.golang.quote import quote
from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.kubernetes import (
    has_unknown_fields,
    is_terminating,
    may_be_owner,
    owners_of,
    parent_keys,
    parse_object,
    remove_deletion_mark,
    root_of,
    uid_of,
)
from kvorum.ops.keys.kubernetes_schema import to_json
from kvorum.ops.keys.reader import Difference, read
from kvorum.ops.operation.errors import RefusedError
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

OBJECTS_CHECK: Final = "objects"


async def adjust_for_kubernetes(
    history: History, changes: Iterable[Difference], revision: int
) -> tuple[list[Difference], list[str]]:
    """Return changes whose objects will not be deleted again, and a note for each adjustment.

    `revision` is the cluster's when the changes were planned.

    Raises:
        RefusedError: an object would be deleted again.
    """
    restore = _Restore(history, changes, revision)
    await restore.choose_live_values(restore.values())
    for restored in restore.values():
        for parent in parent_keys(restored.key):
            await restore.require_parent(parent, restored.key)
    await restore.drop_missing_owners()
    return restore.result()


def _with_value(old: KeyValue, value: bytes) -> KeyValue:
    new = KeyValue()
    new.CopyFrom(old)
    new.value = value
    return new


class _Restore:
    """The working state while a plan is adjusted."""

    def __init__(self, history: History, changes: Iterable[Difference], revision: int) -> None:
        self._history, self._client, self._revision = history, history.client, revision
        self._changes = {change.key: change for change in changes}
        self._checked_parents: set[bytes] = set()
        self._notes: list[str] = []

    def values(self) -> list[KeyValue]:
        return [change.after for change in self._changes.values() if change.after is not None]

    def result(self) -> tuple[list[Difference], list[str]]:
        changed = [
            change
            for _, change in sorted(self._changes.items())
            if change.before is None
            or change.after is None
            or (change.before.value, change.before.lease)
            != (change.after.value, change.after.lease)
        ]
        return changed, list(dict.fromkeys(self._notes))

    async def choose_live_values(self, values: Iterable[KeyValue]) -> None:
        """Restore the value from before each deletion began, or else remove the mark."""
        marked = {kv.key: kv for kv in values if is_terminating(parse_object(kv.value))}
        earlier = list(marked.values())
        while revisions := [(kv.key, kv.mod_revision - 1) for kv in earlier]:
            earlier = []
            async for version in self._history.values_at(revisions, may_lack=True):
                if is_terminating(parse_object(version.value)):
                    earlier.append(version)
                else:
                    self._set(_with_value(marked.pop(version.key), version.value))
                    text = f"this is its value of revision {version.mod_revision}"
                    self._note(version.key, f"it was terminating; {text}")
        for restored in marked.values():
            document = parse_object(restored.value)
            assert document is not None
            remove_deletion_mark(document)
            self._rewrite(restored, document)
            self._note(restored.key, "it was terminating; its deletion timestamp is removed")

    async def require_parent(self, parent: bytes, child: bytes) -> None:
        """Restore the namespace or definition `parent` too, if it is gone."""
        if parent in self._checked_parents:
            return
        self._checked_parents.add(parent)
        needs = f"{quote(child)} needs {quote(parent)}"
        current = await self._after_plan(parent)
        if current is not None:
            if is_terminating(parse_object(current.value)):
                instead = "wait until it is gone, and run the command again"
                raise RefusedError(f"{needs}, which is being deleted", instead)
            return
        if last := await self._last_value(parent):
            self._changes[parent] = Difference(parent, before=None, after=last)
            rest = "for any other contents, undelete this key"
            self._note(parent, f"it is restored too, because {quote(child)} needs it; {rest}")
            await self.choose_live_values([last])
            return
        siblings = prefix_range(parent[: parent.rindex(b"/") + 1])
        if (await self._client.kv.get(*siblings, count_only=True)).count:
            instead = "create it with kubectl, and run the command again"
            if self._history.archive is None:
                instead = f"pass --store, or {instead}"
            raise RefusedError(f"{needs}, which is gone and compacted", instead)
        # --etcd-servers-overrides puts a resource into a cluster of its own.
        self._note(parent, "this cluster stores no such objects; check that it exists")

    async def _last_value(self, key: bytes) -> KeyValue | None:
        until = self._history.named_revision if self._history.is_foreign else self._revision
        async with aclosing(self._history.versions(key, until)) as versions:
            async for version in versions:
                if isinstance(version, KeyValue) and version.version:  # a deletion has version 0
                    return version
        return None

    async def drop_missing_owners(self) -> None:
        """Drop references to deleted owners, or the garbage collector would delete the object."""
        documents = [(restored, parse_object(restored.value)) for restored in self.values()]
        uids = {uid_of(document) for _, document in documents} - {""}
        # The search for another owner reads all keys, which most restores can do without.
        dependents = [
            (restored, document)
            for restored, document in documents
            if document and any(str(owner.get("uid")) not in uids for owner in owners_of(document))
        ]
        keys_by_name = await self._keys_by_name(dependents)
        for restored, document in dependents:
            kept = []
            for owner in owners_of(document):
                if await self._has_owner(restored.key, owner, keys_by_name[str(owner.get("name"))]):
                    kept.append(owner)
                else:
                    name = f"{owner.get('kind')} {owner.get('name')}"
                    self._note(restored.key, f"its owner {name} is gone; the reference is removed")
            if kept != owners_of(document):
                document["metadata"]["ownerReferences"] = kept
                self._rewrite(restored, document)

    async def _keys_by_name(
        self, dependents: list[tuple[KeyValue, dict[str, Any]]]
    ) -> dict[str, set[bytes]]:
        """Find the keys that may be owners: only the API server knows a kind's resource."""
        names = {
            str(owner.get("name")) for _, document in dependents for owner in owners_of(document)
        }
        keys: dict[str, set[bytes]] = defaultdict(set)

        def consider(key: bytes) -> None:
            name = key.rpartition(b"/")[2].decode(errors="replace")
            if name in names:
                keys[name].add(key)

        for key in self._changes:
            consider(key)
        for root in {root_of(restored.key) for restored, _ in dependents}:
            everything = prefix_range(root)
            async for stored in read(self._client, everything, self._revision, keys_only=True):
                consider(stored.key)
        return keys

    async def _has_owner(
        self, dependent: bytes, owner: dict[str, Any], candidates: set[bytes]
    ) -> bool:
        for key in sorted(candidates):
            candidate = await self._after_plan(key)
            if candidate is None:
                continue
            document = parse_object(candidate.value)
            if document is None and may_be_owner(key, owner, dependent):
                return True
            if document and document["metadata"].get("uid") == owner.get("uid"):
                return not is_terminating(document)
        return False

    async def _after_plan(self, key: bytes) -> KeyValue | None:
        if key in self._changes:
            return self._changes[key].after
        stored = (await self._client.kv.get(key, revision=self._revision)).kvs
        return stored[0] if stored else None

    def _rewrite(self, restored: KeyValue, document: dict[str, Any]) -> None:
        """Store an edited object as JSON, which the API server reads for every kind."""
        if has_unknown_fields(document):
            raise RefusedError(
                f"{quote(restored.key)} is terminating or lacks its owner, and it cannot be "
                "edited: it has fields that this release of Kvorum does not know",
                f"upgrade Kvorum, or add --skip-check={OBJECTS_CHECK} to restore it as it was",
            )
        self._set(_with_value(restored, to_json(document)))

    def _set(self, restored: KeyValue) -> None:
        self._changes[restored.key] = replace(self._changes[restored.key], after=restored)

    def _note(self, key: bytes, text: str) -> None:
        self._notes.append(f"{quote(key)}: {text}")
