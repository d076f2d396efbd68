"""The order in which restored objects are written, and the check that they have stayed.

The garbage collector watches each resource by itself, so even one transaction reaches it in any
order. If it sees a Pod before its ReplicaSet, it examines that ReplicaSet. It remembers the UID of
the Deployment as deleted, does not ask the API server again, and deletes the ReplicaSet. So an
object is written in a later stage than an owner that has an owner itself.

Other owners share the stage of their dependents. In a pause, a Deployment's controller would create
a ReplicaSet of the same name, and a new namespace would get another default ServiceAccount.

A transaction has at most one object of a resource. A watch that resumes after the first of two
would never get the second, because they have one resourceVersion.

Source: docs/facts/kubernetes.md, "Deletion".
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import groupby
from typing import Any, Final, NamedTuple

from kvorum.client import Client
from kvorum.golang.quote import quote
from kvorum.ops.keys.kubernetes import (
    DEFINITIONS,
    is_controlled_pod,
    is_terminating,
    may_be_owner,
    may_be_parent,
    owners_of,
    parent_keys,
    parse_object,
    split_key,
    uid_of,
)
from kvorum.ops.keys.reader import Difference, read_current
from kvorum.proto.kv_pb2 import KeyValue

PAUSE_S: Final = 1.0
"""The time for the garbage collector to see a stage."""


_NEEDED: Final = (b"serviceaccounts", b"persistentvolumeclaims", b"configmaps", b"secrets")
"""A controller would make these anew if its object came first."""


class _Object(NamedTuple):
    uid: str
    """Empty if it cannot be decoded."""
    owners: list[dict[str, Any]]
    is_replaceable: bool
    created: int


class _Rank(NamedTuple):
    stage: int
    family: tuple[int, int, bytes]
    """(priority, creation, key) of its topmost owner, whose transaction it shares if it can."""
    level: int
    """Its depth below that owner."""


def _describe(kv: KeyValue) -> _Object:
    document = parse_object(kv.value)
    is_replaceable = is_controlled_pod(document) if document else split_key(kv.key)[0] == b"pods"
    return _Object(uid_of(document), owners_of(document), is_replaceable, kv.create_revision)


def _returning(changes: Iterable[Difference]) -> dict[bytes, _Object]:
    """Return the objects that the changes bring back, and do not merely edit."""
    objects = {}
    for change in changes:
        if change.after is not None:
            new = _describe(change.after)
            if change.before is None or _describe(change.before).uid != new.uid:
                objects[change.key] = new
    return objects


def stages_of(changes: Sequence[Difference]) -> list[list[list[Difference]]]:
    """Return the transactions in stages, between which the collector needs a pause."""
    objects = _returning(changes)
    owners = _find_owners(objects)
    # What cannot be decoded may have any owner, so it follows all that are known to have one.
    ranks = _rank(objects, owners, opaque_stage=0)
    last = max((ranks[key].stage + 1 for key, one in objects.items() if one.owners), default=0)
    ranks = _rank(objects, owners, last)
    # The collector takes a custom resource for deleted as long as the API server does not serve it.
    if any(owners.values()):
        ranks |= {key: ranks[key]._replace(stage=-1) for key in objects if DEFINITIONS in key}

    def order(change: Difference) -> tuple[_Rank, int]:
        rank = ranks.get(change.key, _Rank(stage=0, family=(0, 0, change.key), level=0))
        return rank, -change.after.mod_revision if change.after else 0  # the current ReplicaSet

    stages: dict[int, list[list[Difference]]] = defaultdict(list)
    for (stage, _), family in groupby(sorted(changes, key=order), lambda one: order(one)[0][:2]):
        first, counts = len(stages[stage]), Counter[bytes]()
        for change in family:
            resource = split_key(change.key)[0]
            if first + counts[resource] == len(stages[stage]):
                stages[stage].append([])
            stages[stage][first + counts[resource]].append(change)
            counts[resource] += 1
    return [stages[number] for number in sorted(stages)]


def has_owners(changes: Iterable[Difference]) -> bool:
    """Return whether the changes bring back an owner with a dependent."""
    return any(_find_owners(_returning(changes)).values())


def _find_owners(objects: Mapping[bytes, _Object]) -> dict[bytes, set[bytes]]:
    """Return the keys of each object's owners among these. A reference has a UID and a name."""
    keys: dict[str, list[bytes]] = defaultdict(list)
    for key, one in objects.items():
        keys[one.uid or split_key(key)[2].decode(errors="replace")].append(key)
    owners: dict[bytes, set[bytes]] = {key: set() for key in objects}
    for key, one in objects.items():
        for owner in one.owners:
            named = (k for k in keys[str(owner.get("name"))] if may_be_owner(k, owner, key))
            owners[key].update(keys[str(owner.get("uid"))] or named)
    return owners


def _own_rank(key: bytes, one: _Object, opaque_stage: int) -> _Rank:
    """Rank an object without a restored owner. One that cannot be decoded gets `opaque_stage`."""
    resource, _, name = split_key(key)
    if may_be_parent(key):
        return _Rank(stage=0, family=(0, 0, key), level=0)
    if (resource, name) == (b"serviceaccounts", b"default"):
        return _Rank(stage=0, family=(0, 0, parent_keys(key)[0]), level=1)  # after its namespace
    if one.uid:
        return _Rank(stage=0, family=(1 if resource in _NEEDED else 2, 0, key), level=0)
    # An owner is nearly always older than its dependents. A StatefulSet's claims are the exception.
    priority = 1 if resource == b"persistentvolumeclaims" else 3
    return _Rank(opaque_stage + one.is_replaceable, (priority, one.created, key), level=0)


def _rank(
    objects: Mapping[bytes, _Object], owners: Mapping[bytes, set[bytes]], opaque_stage: int
) -> dict[bytes, _Rank]:
    """Rank each object after its owners. It breaks any cycle by removing from `owners`."""
    while True:
        try:
            ordered = list(TopologicalSorter(owners).static_order())
            break
        except CycleError as error:
            owner, dependent = error.args[1][:2]
            owners[dependent].remove(owner)
    ranks: dict[bytes, _Rank] = {}
    for key in ordered:
        after_owners = (
            _Rank(
                ranks[one].stage + bool(objects[one].owners or not objects[one].uid),
                ranks[one].family,
                ranks[one].level + 1,
            )
            for one in owners[key]
        )
        ranks[key] = max(after_owners, default=_own_rank(key, objects[key], opaque_stage))
    return ranks


async def find_losses(
    client: Client, changes: Iterable[Difference], written: Collection[bytes]
) -> list[str]:
    """Read the objects of a plan back, and describe each written one that has not stayed."""
    objects, gone = _returning(changes), set()
    live = await read_current(client, objects)
    for key, one in objects.items():
        document = parse_object(kv.value) if (kv := live.get(key)) else None
        if kv is None or uid_of(document) != one.uid or is_terminating(document):
            gone.add(key)
    gone_uids = {objects[key].uid for key in gone}
    losses = []
    for key, one in objects.items():
        if key in written and not one.is_replaceable:
            if key in gone:
                losses.append(f"{quote(key)}: Kubernetes has deleted it again")
            elif one.owners and all(str(o.get("uid")) in gone_uids for o in one.owners):
                losses.append(f"{quote(key)}: its owner is not restored, so it will be deleted")
    return losses
