"""Plans the undo of deleted objects together with what their deletion caused.

That is the contents of a Namespace or a definition, and the dependents of any object. All are taken
from just before the cause began: their last values are terminating, or have lost an owner.
See `deletions.Deletion` for `began` and churn, and `history_reader` for foreign histories.

Source: docs/facts/kubernetes.md, "Deletion".
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final

from kvorum.client import Client
from kvorum.golang.quote import quote
from kvorum.ops.keys.deletions import (
    BUSY,
    INCIDENT_MS,
    Deletion,
    describe_deletions,
    is_soon_after,
)
from kvorum.ops.keys.history_reader import Gap, History, in_thread
from kvorum.ops.keys.kubernetes import (
    NAMESPACES,
    SERVICES,
    field_at,
    finished_at,
    is_controlled_pod,
    is_terminating,
    may_be_owner,
    may_be_parent,
    owners_of,
    parent_keys,
    parse_object,
    root_of,
    split_key,
    uid_of,
)
from kvorum.ops.keys.reader import KeyAt, oldest_revision, read, read_current
from kvorum.ops.keys.undelete import SEE_DELETIONS, Selection
from kvorum.ops.operation.errors import RefusedError
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range
from kvorum.runtime.clock import unix_ms

EVENT: Final = "it is an Event"
_BY_CONTROLLER: Final = "its controller makes a new one"
_SLICE_CONTROLLERS: Final = (
    "endpointslice-controller.k8s.io",
    "endpointslicemirroring-controller.k8s.io",
)


@dataclass(slots=True)
class Undo:
    """The objects to restore."""

    values: list[KeyValue] = field(default_factory=list)
    point: int = 0
    """The earliest revision from which one is taken."""
    selected: list[Deletion] = field(default_factory=list)
    doubts: list[Deletion] = field(default_factory=list)
    """Missing objects that may be of the same incident, and are not in `values`."""
    left_out: dict[bytes, str] = field(default_factory=dict)
    has_dependents: bool = False


def is_followed(selection: Selection, root: bytes, key: bytes) -> bool:
    """Return whether an undo of the selection may need the history of a key."""
    if not key.startswith(root) or not key.startswith(BUSY, len(root)):
        return key.startswith(root) or selection.has(key)
    if selection.namespace:
        return selection.has(key)
    namespace = key[len(root) :].split(b"/", 2)[1]
    if selection.has(key) or selection.has(root + NAMESPACES + namespace):
        return True
    return not selection.is_prefix and namespace == split_key(selection.key)[1]


async def plan_objects(history: History, selection: Selection, deleted: Iterable[KeyAt]) -> Undo:
    """Add to the selected deletions what they have caused, and find the doubts.

    Raises:
        RefusedError: nothing shows when the deletion of a Namespace or a definition began.
    """
    selected = await describe_deletions(history, deleted)
    if selection.namespace:
        selected = [one for one in selected if not one.is_churn or may_be_parent(one.key)]
    if not selected:
        raise RefusedError("these revisions deleted only what belongs to an owner", SEE_DELETIONS)
    if selection.point and not (selection.namespace or history.is_foreign):
        live = await read_current(history.client, (one.key for one in selected))
        lives = {(kv.key, kv.create_revision) for kv in live.values()}
        # What has never been deleted has caused nothing.
        if not (selected := [one for one in selected if (one.key, one.created) not in lives]):
            return Undo(point=selection.point)
    for one in selected:
        is_unknown = one.is_cut or not (one.uid or selection.point)
        if is_unknown and may_be_parent(one.key) and not selection.is_prefix:
            cause = "was terminating where the history begins" if one.uid else "is encrypted"
            raise RefusedError(
                f"{quote(one.key)} {cause}, so it does not show when its deletion began",
                "pass --to-time or --to-revision with a point before that, from an older --store"
                " if need be. --prefix restores what a later point has left",
            )
    planner = _Planner(
        history, selection, selected, await _read_others(history, selection, selected)
    )
    return await planner.plan()


async def _read_others(
    history: History, selection: Selection, selected: list[Deletion]
) -> list[Deletion]:
    """Return the deletions from a minute before the selected ones until now."""
    point, archive = min(one.began for one in selected) - 1, history.archive
    if archive and (time_ms := await history.time_of(min(point + 1, archive.newest))):
        since = await in_thread(archive.revision_before, time_ms - INCIDENT_MS)
    else:
        since = await oldest_revision(history.client, (selected[0].key, b""))
        since = 0 if since > point or history.is_foreign else since
    # What another history still has at its end was not deleted with anything.
    end = history.named_revision if history.is_foreign and not selection.point else 0
    deleted, until = [], end if selected[-1].revision <= end else 0
    for root in {root_of(one.key) for one in selected}:
        async for one in history.deletions(prefix_range(root), min(since, point), until):
            if isinstance(one, Gap) and one.high <= point:
                break
            if not isinstance(one, Gap) and is_followed(selection, root, one[0]):
                deleted.append(one)
    known = {(one.key, one.revision) for one in selected}
    return await describe_deletions(history, (one for one in deleted if one not in known))


class _Planner:
    """Follows causes through the deletions around the selected ones."""

    def __init__(
        self,
        history: History,
        selection: Selection,
        selected: list[Deletion],
        others: list[Deletion],
    ) -> None:
        self._history, self._selection = history, selection
        self._selected, self._others = selected, others
        self._planned = {one.key: (one, one.began) for one in selected}
        """Each with the revision from which it is taken, once `_add` has seen it."""
        self._effects: dict[bytes | str, list[Deletion]] = defaultdict(list)
        """By the key of a parent or a Service, and by the UID and the name of an owner."""
        for one in (*selected, *others):
            causes: list[bytes | str] = [*parent_keys(one.key), *_service_keys(one.key)]
            causes += {str(owner.get(name)) for owner in one.owners for name in ("uid", "name")}
            for cause in causes:
                self._effects[cause].append(one)

    async def plan(self) -> Undo:
        self._add(self._selected)
        doubts, undo = await self._find_doubts(), Undo(selected=self._selected)
        # One that exists is not written. It is planned for its dependents and its volume.
        live = await read_current(self._history.client, doubts)
        has_revision = self._selection.has_revision
        self._add(one for one in doubts.values() if one.key in live or has_revision(one.revision))
        undo.doubts = [one for one in doubts.values() if one.key not in self._planned]
        undo.point = min(point for _, point in self._planned.values())
        wanted = [(key, point) for key, (_, point) in self._planned.items()]
        values = {kv.key: kv async for kv in self._history.values_at(wanted, may_lack=True)}
        ends = [
            (one.key, one.revision - 1)
            for one, _ in self._planned.values()
            if one.key not in values
        ]
        values |= {kv.key: kv async for kv in self._history.values_at(ends)}
        undo.left_out = await self._find_left_out(values)
        undo.values = [kv for key, kv in sorted(values.items()) if key not in undo.left_out]
        for one, point in self._planned.values():
            for effect in self._effects_of(one):
                if effect.key not in self._planned and effect.began <= point < effect.revision:
                    undo.left_out[effect.key] = "it was being deleted already"
                undo.has_dependents |= _is_owner(one, effect) and one.key not in undo.left_out
        return undo

    def _effects_of(self, cause: Deletion) -> Iterator[Deletion]:
        yield from self._effects.get(cause.key, ())
        name = cause.uid or split_key(cause.key)[2].decode(errors="replace")
        yield from (one for one in self._effects.get(name, ()) if _is_owner(cause, one))

    def _add(self, causes: Iterable[Deletion]) -> None:
        """Plan each cause, and all its effects, from the revision before the cause began."""
        stack = [(one, one.began - 1) for one in causes]
        while stack:
            one, point = stack.pop()
            known, known_point = self._planned.get(one.key, (one, one.began))
            if known.created == one.created and point < known_point:
                self._planned[one.key] = known, point
                for effect in self._effects_of(one):
                    if effect.created <= point < effect.began:
                        stack.append((effect, point))
                    elif one.key in _service_keys(effect.key) and effect.began <= point:
                        stack.append((effect, effect.began - 1))  # the Endpoints were deleted first

    async def _find_doubts(self) -> dict[bytes, Deletion]:
        """Return other deletions that may be part of the incident, by their time and namespace.

        For example: one just before its parent's, or an encrypted object's after a planned one.
        """
        spans: dict[bytes, tuple[int, int]] = {}
        """The planned revisions by namespace. A custom resource without one may own in all."""
        for one, point in self._planned.values():
            resource, namespace, _ = split_key(one.key)
            if namespace or (b"." in resource and not may_be_parent(one.key)):
                first, last = spans.get(namespace, (point, 0))
                spans[namespace] = min(first, point), max(last, one.revision)
        doubts, history, selection = {}, self._history, self._selection
        for one in (one for one in self._others if not one.is_churn and one.is_object):
            if one.key in self._planned:
                continue
            parents = (self._planned[key] for key in parent_keys(one.key) if key in self._planned)
            pairs = [(one.began, at + 1) for p, at in parents if p.created < one.began <= at]
            for first, last in (spans[at] for at in {split_key(one.key)[1], b""} & spans.keys()):
                if not one.uid and one.created < last and first < one.began:
                    pairs.append((last, one.began))
                elif selection.namespace and selection.revisions and selection.has(one.key):
                    pairs.append((one.began, first) if one.began <= first else (last, one.began))
            if any([await is_soon_after(history, *pair) for pair in pairs]):
                doubts[one.key] = one
        return doubts

    async def _find_left_out(self, values: Mapping[bytes, KeyValue]) -> dict[bytes, str]:
        """Return why each caused object is better left to Kubernetes."""
        caused = values.keys() - {one.key for one in self._selected}
        owners = {key: {str(o.get("uid")) for o in self._planned[key][0].owners} for key in caused}
        uids = set().union(*owners.values())
        keys = {one.uid: one.key for one in (*self._others, *self._selected) if one.uid in uids}
        live = await read_current(self._history.client, set(keys.values()))
        left_out = {key: why for key in caused if (why := _why_left_out(values, values[key]))}

        def returns(uid: str, key: bytes) -> bool:
            if key in live:
                return uid_of(parse_object(live[key].value)) == uid
            return key in values and key not in left_out and self._planned[key][0].uid == uid

        gone: set[str] = set()
        while more := {
            uid for uid, key in keys.items() if uid not in gone and not returns(uid, key)
        }:
            gone |= more
            orphans = (key for key, own in owners.items() if own and own <= gone)
            left_out |= dict.fromkeys(orphans, "it belongs to an object that does not return")
        return left_out


async def find_terminating(client: Client, selection: Selection, undo: Undo) -> list[bytes]:
    """Return the objects of a namespace that a finalizer has held since the mistake."""
    last = max((one.revision for one in undo.selected), default=0)
    if not (selection.namespace and selection.revisions):
        return []
    everything = read(client, selection.keys, keys_only=True)
    keys = [
        kv.key async for kv in everything if kv.create_revision < last and selection.has(kv.key)
    ]
    live = (await read_current(client, keys)).values()
    documents = {kv.key: parse_object(kv.value) for kv in live if kv.mod_revision > undo.point}
    return [key for key, one in documents.items() if is_terminating(one) and not owners_of(one)]


def _service_keys(key: bytes) -> list[bytes]:
    """Return the Service of an Endpoints object, which the API server deletes with that."""
    resource, namespace, name = split_key(key)
    return [root_of(key) + SERVICES + namespace + b"/" + name] if resource == b"endpoints" else []


def _is_owner(cause: Deletion, effect: Deletion) -> bool:
    if cause.uid:
        return any(owner.get("uid") == cause.uid for owner in effect.owners)
    return any(may_be_owner(cause.key, owner, effect.key) for owner in effect.owners)


def _why_left_out(values: Mapping[bytes, KeyValue], kv: KeyValue) -> str:
    """Return why a deleted object is not restored with its cause; empty if it is."""
    resource, document = split_key(kv.key)[0], parse_object(kv.value)
    if resource == b"events":
        return EVENT
    if is_terminating(document):
        return "it was being deleted already"
    if resource == b"jobs" and _has_expired(document):
        return "its ttlSecondsAfterFinished has passed"
    if resource == b"endpoints":
        service = values.get(_service_keys(kv.key)[0], KeyValue())
        is_managed = field_at(parse_object(service.value), "spec", "selector")
    elif resource == b"endpointslices":
        manager = field_at(document, "metadata", "labels", "endpointslice.kubernetes.io/managed-by")
        is_managed = manager in _SLICE_CONTROLLERS
    else:
        is_managed = resource == b"leases" or is_controlled_pod(document)
    return _BY_CONTROLLER if is_managed else ""


def _has_expired(job: dict[str, Any] | None) -> bool:
    with suppress(TypeError, ValueError):  # it has not ended, or has no such field
        end_s = datetime.fromisoformat(finished_at(job) or "").timestamp()
        return bool(end_s + field_at(job, "spec", "ttlSecondsAfterFinished") <= unix_ms() / 1000)
    return False
