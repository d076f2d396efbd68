"""Adjusts a restore of Kubernetes objects so that the control plane does not delete them again.

The last stored value of an object is often a terminating one, and what it depended on may have been
deleted with it. So:

- a value with a deletion timestamp is replaced by the last one without;
- a deleted namespace or CustomResourceDefinition is restored with the objects that need it;
- a reference to a deleted owner is dropped, as `kubectl delete --cascade=orphan` would have.
  Restoring the owner instead would start workloads that were not requested.

Source: docs/facts/kubernetes.md, "Deletion".
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import aclosing
from dataclasses import replace
from typing import Any, Final

from kvorum.client import Client
from kvorum.golang.quote import quote
from kvorum.ops.errors import ProgressCallback, RefusedError
from kvorum.ops.keys.history import read_history
from kvorum.ops.keys.kubernetes import (
    ENCRYPTED,
    has_unknown_fields,
    is_terminating,
    mappings,
    object_prefix,
    parse_object,
    remove_deletion_mark,
)
from kvorum.ops.keys.kubernetes_schema import to_json
from kvorum.ops.keys.reader import Difference, read, read_versions
from kvorum.ops.keys.rollback import Plan
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

_DEFINITIONS: Final = b"apiextensions.k8s.io/customresourcedefinitions/"
_BUILT_IN_GROUPS: Final = (b".apiextensions.k8s.io", b".apiregistration.k8s.io")


async def adjust_for_kubernetes(
    client: Client, plan: Plan, warn: ProgressCallback | None = None
) -> Plan:
    """Return a plan whose objects will not be deleted again. Its notes list the adjustments.

    Raises:
        RefusedError: an object would be deleted again.
    """
    restore = _Restore(client, plan)
    for change in plan.changes:
        if change.after is not None:
            await restore.choose_live_value(change.after)
    for restored in restore.values():
        for parent in _parent_keys(restored.key):
            await restore.require_parent(parent, restored.key, warn)
    await restore.drop_missing_owners()
    return restore.adjusted_plan()


def _root(key: bytes) -> bytes:
    """Return the API server's `--etcd-prefix`, with a trailing slash."""
    return key[: key.find(b"/", 1) + 1]


def _parent_keys(key: bytes) -> list[bytes]:
    """Return the keys of an object's namespace and CRD. This works for encrypted objects too."""
    resource, *names = object_prefix(key, 0).split(b"/")
    parents = [b"namespaces/" + names[0]] if len(names) == 2 else []
    if b"." in resource and not resource.endswith(_BUILT_IN_GROUPS):
        parents.append(_DEFINITIONS + resource)
    return [_root(key) + parent for parent in parents]


def _owners(document: dict[str, Any] | None) -> list[dict[str, Any]]:
    return mappings(document["metadata"].get("ownerReferences") if document else None)


def _with_value(old: KeyValue, value: bytes) -> KeyValue:
    new = KeyValue()
    new.CopyFrom(old)
    new.value = value
    return new


class _Restore:
    """The working state while a plan is adjusted."""

    def __init__(self, client: Client, plan: Plan) -> None:
        self._client, self._plan = client, plan
        self._changes = {change.key: change for change in plan.changes}
        self._checked_parents: set[bytes] = set()
        self._notes: list[str] = []

    def values(self) -> list[KeyValue]:
        return [change.after for change in self._changes.values() if change.after is not None]

    def adjusted_plan(self) -> Plan:
        changed = [
            change
            for _, change in sorted(self._changes.items())
            if change.before is None
            or change.after is None
            or (change.before.value, change.before.lease)
            != (change.after.value, change.after.lease)
        ]
        return replace(self._plan, changes=tuple(changed), notes=tuple(dict.fromkeys(self._notes)))

    async def choose_live_value(self, restored: KeyValue) -> None:
        """Restore the value from before the deletion began, or else remove the mark."""
        document = self._parse(restored)
        if document is None or not is_terminating(document):
            return
        live = None
        earlier = read_versions(self._client, restored.key, restored.mod_revision)
        async with aclosing(earlier):
            async for version in earlier:
                if not is_terminating(parse_object(version.value)):
                    live = version
                    break
        if live is None:
            remove_deletion_mark(document)
            self._rewrite(restored, document)
            self._note(restored.key, "it was terminating; its deletion timestamp is removed")
        else:
            self._parse(live)
            self._set(_with_value(restored, live.value))
            text = f"it was terminating; this is its value of revision {live.mod_revision}"
            self._note(restored.key, text)

    async def require_parent(
        self, parent: bytes, child: bytes, warn: ProgressCallback | None
    ) -> None:
        """Restore the namespace or definition `parent` too, if it is gone."""
        if parent in self._checked_parents:
            return
        self._checked_parents.add(parent)
        needs = f"{quote(child)} needs {quote(parent)}"
        current = await self._after_plan(parent)
        if current is not None:
            if is_terminating(self._parse(current)):
                instead = "wait until it is gone, and run the command again"
                raise RefusedError(f"{needs}, which is being deleted", instead)
            return
        if parent in self._changes:
            raise RefusedError(f"{needs}, which the rollback deletes", "choose another revision")
        history = await read_history(self._client, parent, 2, self._plan.revision, warn)
        if versions := [kv for kv in history.versions if kv.version]:  # the last is its deletion
            self._changes[parent] = Difference(parent, None, versions[-1])
            self._note(parent, f"it is restored too, because {quote(child)} needs it")
            await self.choose_live_value(versions[-1])
            return
        siblings = prefix_range(parent[: parent.rindex(b"/") + 1])
        if (await self._client.kv.get(*siblings, count_only=True)).count:
            instead = "create it with kubectl, and run the command again"
            raise RefusedError(f"{needs}, which is gone and compacted", instead)
        # --etcd-servers-overrides puts a resource into a cluster of its own.
        self._note(parent, "this cluster stores no such objects; check that it exists")

    async def drop_missing_owners(self) -> None:
        """Drop references to deleted owners, or the garbage collector would delete the object."""
        dependents = [
            (restored, document)
            for restored in self.values()
            if (document := parse_object(restored.value)) and _owners(document)
        ]
        keys_by_name = await self._keys_by_name(dependents)
        for restored, document in dependents:
            kept = []
            for owner in _owners(document):
                if await self._has_owner(owner, keys_by_name[str(owner.get("name"))]):
                    kept.append(owner)
                else:
                    name = f"{owner.get('kind')} {owner.get('name')}"
                    self._note(restored.key, f"its owner {name} is gone; the reference is removed")
            if kept != _owners(document):
                document["metadata"]["ownerReferences"] = kept
                self._rewrite(restored, document)

    async def _keys_by_name(
        self, dependents: list[tuple[KeyValue, dict[str, Any]]]
    ) -> dict[str, set[bytes]]:
        """Find the keys that may be owners: only the API server knows a kind's resource."""
        names = {
            str(owner.get("name")) for _, document in dependents for owner in _owners(document)
        }
        keys: dict[str, set[bytes]] = defaultdict(set)

        def consider(key: bytes) -> None:
            name = key.rpartition(b"/")[2].decode(errors="replace")
            if name in names:
                keys[name].add(key)

        for key in self._changes:
            consider(key)
        for root in {_root(restored.key) for restored, _ in dependents}:
            everything = prefix_range(root)
            async for stored in read(self._client, everything, self._plan.revision, keys_only=True):
                consider(stored.key)
        return keys

    async def _has_owner(self, owner: dict[str, Any], candidates: set[bytes]) -> bool:
        for key in sorted(candidates):
            candidate = await self._after_plan(key)
            if candidate is None:
                continue
            document = parse_object(candidate.value)
            if document is None:
                # Its UID cannot be read, so its resource has to do.
                resource = object_prefix(key, 1).decode(errors="replace")
                if resource.startswith(str(owner.get("kind")).lower().removesuffix("y")):
                    self._parse(candidate)
                    return True
            elif document["metadata"].get("uid") == owner.get("uid"):
                return not is_terminating(document)
        return False

    async def _after_plan(self, key: bytes) -> KeyValue | None:
        if key in self._changes:
            return self._changes[key].after
        stored = (await self._client.kv.get(key, revision=self._plan.revision)).kvs
        return stored[0] if stored else None

    def _parse(self, stored: KeyValue) -> dict[str, Any] | None:
        """Return an object that the restore relies on, or warn that it cannot be checked."""
        if (document := parse_object(stored.value)) is None:
            is_encrypted = stored.value.startswith(ENCRYPTED)
            cause = "it is encrypted" if is_encrypted else "Kvorum cannot decode it"
            self._note(stored.key, f"{cause}, so it may be terminating or lack its owner")
        return document

    def _rewrite(self, restored: KeyValue, document: dict[str, Any]) -> None:
        """Store an edited object as JSON, which the API server reads for every kind."""
        if has_unknown_fields(document):
            raise RefusedError(
                f"{quote(restored.key)} is terminating or lacks its owner, and it cannot be "
                "edited: it has fields that this release of Kvorum does not know",
                "upgrade Kvorum, or omit --kubernetes to restore the value as it was",
            )
        self._set(_with_value(restored, to_json(document)))

    def _set(self, restored: KeyValue) -> None:
        self._changes[restored.key] = replace(self._changes[restored.key], after=restored)

    def _note(self, key: bytes, text: str) -> None:
        self._notes.append(f"{quote(key)}: {text}")
