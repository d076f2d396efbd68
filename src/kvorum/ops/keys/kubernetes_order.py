"""The order in which restored objects are written, and the check that they have stayed.

The garbage collector watches each resource by itself, so even one transaction reaches it in any
order. If it sees a Pod before its ReplicaSet, it examines that ReplicaSet. It remembers the UID of
the Deployment as deleted, does not ask the API server again, and deletes the ReplicaSet. So an
object is written in a later stage than an owner that has an owner itself.

Other owners share the stage of their dependents. In a pause, a Deployment's controller would create
a ReplicaSet of the same name, and a new namespace would get another default ServiceAccount.

Source: docs/facts/kubernetes.md, "Deletion".
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import batched
from typing import Final, NamedTuple

from kvorum.client import Client
from kvorum.golang.quote import quote
from kvorum.ops.keys.kubernetes import (
    is_controlled_pod,
    is_terminating,
    object_prefix,
    owners_of,
    parse_object,
    uid_of,
)
from kvorum.ops.keys.kubernetes_restore import DEFINITIONS, may_be_parent
from kvorum.ops.keys.pager import PAGE_KEYS
from kvorum.ops.keys.reader import Difference, read_keys
from kvorum.proto.kv_pb2 import KeyValue

PAUSE_S: Final = 1.0
"""The time for the garbage collector to see a stage."""


class _Object(NamedTuple):
    uid: str
    """Empty if it cannot be decoded."""
    owners: list[str]
    is_replaceable: bool


class _Rank(NamedTuple):
    stage: int
    family: bytes
    """The key of its first owner, so that a stage of several batches keeps them together."""
    level: int


def _describe(kv: KeyValue) -> _Object:
    document = parse_object(kv.value)
    owners = [str(owner.get("uid")) for owner in owners_of(document)]
    is_replaceable = is_controlled_pod(document) if document else _is_pod(kv.key)
    return _Object(uid_of(document), owners, is_replaceable)


def _is_pod(key: bytes) -> bool:
    return object_prefix(key, 1) == b"pods/"


def _returning(changes: Iterable[Difference]) -> dict[bytes, _Object]:
    """Return the objects that the changes bring back, and do not merely edit."""
    objects = {}
    for change in changes:
        if change.after is not None:
            new = _describe(change.after)
            if change.before is None or _describe(change.before).uid != new.uid:
                objects[change.key] = new
    return objects


def stages_of(changes: Sequence[Difference]) -> list[list[Difference]]:
    """Return the changes in stages, between which the collector needs a pause."""
    objects = _returning(changes)
    ranks = _rank(objects)
    # What cannot be decoded may have any owner. A Pod's may be one of those.
    last = max((ranks[key].stage + 1 for key, one in objects.items() if one.owners), default=0)
    opaque = [key for key, one in objects.items() if not one.uid]
    has_opaque_owner = not all(map(_is_pod, opaque))
    for key in opaque:
        if not may_be_parent(key):
            ranks[key] = _Rank(last + (has_opaque_owner and _is_pod(key)), key, 0)
    # The collector takes a custom resource for deleted as long as the API server does not serve it.
    if any(rank.level for rank in ranks.values()):
        ranks |= {key: _Rank(-1, key, 0) for key in objects if DEFINITIONS in key}

    def order(change: Difference) -> tuple[bool, bool, bytes, int, bytes]:
        _, family, level = ranks.get(change.key) or _Rank(0, change.key, 0)
        is_account = object_prefix(change.key, 1) == b"serviceaccounts/"
        return not may_be_parent(change.key), not is_account, family, level, change.key

    stages: dict[int, list[Difference]] = defaultdict(list)
    for change in sorted(changes, key=order):
        stages[ranks[change.key].stage if change.key in ranks else 0].append(change)
    return [stages[number] for number in sorted(stages)]


def _rank(objects: Mapping[bytes, _Object]) -> dict[bytes, _Rank]:
    keys = {one.uid: key for key, one in objects.items() if one.uid}
    owners = {key: {keys[uid] for uid in one.owners if uid in keys} for key, one in objects.items()}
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
                ranks[one].stage + bool(objects[one].owners),
                ranks[one].family,
                ranks[one].level + 1,
            )
            for one in owners[key]
        )
        ranks[key] = max(after_owners, default=_Rank(0, key, 0))
    return ranks


async def find_losses(
    client: Client, changes: Iterable[Difference], written: Collection[bytes]
) -> list[str]:
    """Read the objects of a plan back, and describe each written one that has not stayed."""
    objects, gone = _returning(changes), set()
    for some in batched(objects, PAGE_KEYS, strict=False):
        live = await read_keys(client, dict.fromkeys(some, 0))
        for key in some:
            document = parse_object(kv.value) if (kv := live.get(key)) else None
            if kv is None or uid_of(document) != objects[key].uid or is_terminating(document):
                gone.add(key)
    gone_uids = {objects[key].uid for key in gone}
    losses = []
    for key, one in objects.items():
        if key in written and not one.is_replaceable:
            if key in gone:
                losses.append(f"{quote(key)}: Kubernetes has deleted it again")
            elif one.owners and gone_uids.issuperset(one.owners):
                losses.append(f"{quote(key)}: its owner is not restored, so it will be deleted")
    return losses
