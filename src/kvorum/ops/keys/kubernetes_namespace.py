"""Finds the objects of a deleted namespace, as they were just before its deletion began.

Their last values would not do: those are terminating, and include what was deleted on purpose.

Source: docs/facts/kubernetes.md, "Deletion".
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from kvorum.client import Client
from kvorum.errors import CompactedError
from kvorum.golang.quote import quote
from kvorum.ops.errors import RefusedError
from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.kubernetes import (
    field_at,
    is_controlled_pod,
    is_terminating,
    mappings,
    object_prefix,
    owners_of,
    parse_object,
    root_of,
    uid_of,
)
from kvorum.ops.keys.kubernetes_restore import NAMESPACES
from kvorum.ops.keys.kubernetes_services import SERVICES
from kvorum.ops.keys.reader import Difference
from kvorum.ops.keys.rollback import compacted_error
from kvorum.ops.keys.undelete import SEE_HISTORY, find_last_value, require_revision
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

EVENT: Final = "it is an Event"
_BY_CONTROLLER: Final = "its controller makes a new one"
_SLICE_CONTROLLERS: Final = (
    "endpointslice-controller.k8s.io",
    "endpointslicemirroring-controller.k8s.io",
)

Documents = Mapping[bytes, dict[str, Any] | None]


@dataclass(frozen=True, slots=True)
class Namespace:
    """The keys of a namespace, under the API server's `--etcd-prefix` with a trailing slash."""

    root: bytes
    name: bytes

    @property
    def key(self) -> bytes:
        return self.root + NAMESPACES + self.name

    def has(self, key: bytes) -> bool:
        if self.name not in key or not key.startswith(self.root):  # nearly always, and cheap
            return False
        parts = object_prefix(key, 0).split(b"/")
        return key == self.key or (len(parts) == 3 and parts[1] == self.name)


async def require_not_terminating(client: Client, namespace: Namespace) -> None:
    for kv in (await client.kv.get(namespace.key)).kvs:
        if is_terminating(parse_object(kv.value)):
            raise RefusedError(
                f"{quote(namespace.key)} is still being deleted",
                "wait until it is gone, and run the command again",
            )


async def find_last_revision(history: History, namespace: Namespace, since: int) -> int:
    """Return the revision before the namespace got its deletion timestamp."""
    revision, last = await find_last_value(
        history, namespace.key, since, lambda kv: not is_terminating(parse_object(kv.value))
    )
    if parse_object(last.value) is None:
        raise RefusedError(
            f"{quote(namespace.key)} is encrypted, so it does not show when its deletion began",
            "pass --to-time or --to-revision with a point before that; `kvorum keys history KEY`"
            " shows its last changes",
        )
    return revision


async def read_namespace(
    history: History, namespace: Namespace, revision: int
) -> tuple[list[KeyValue], dict[bytes, str]]:
    """Return the objects to restore from a revision, and why each other one is left out."""
    keys = prefix_range(namespace.root)
    await require_revision(history, keys, revision)
    try:
        everything = history.read(keys, revision, keys_only=True)
        own = {kv.key: revision async for kv in everything if namespace.has(kv.key)}
        values = {kv.key: kv async for kv in history.values_at(own)}
    except CompactedError:
        raise await compacted_error(history.client, keys, f"revision {revision}") from None
    if namespace.key not in values:
        raise RefusedError(
            f"there was no {quote(namespace.key)} at revision {revision}", SEE_HISTORY
        )
    documents = {key: parse_object(kv.value) for key, kv in values.items()}
    left_out = {key: reason for key in values if (reason := _why_left_out(key, documents))}
    left_out.pop(namespace.key, None)
    while orphans := _orphans(documents, left_out):
        left_out |= dict.fromkeys(orphans, "it belongs to an object that is left out")
    return [kv for key, kv in sorted(values.items()) if key not in left_out], left_out


def _why_left_out(key: bytes, documents: Documents) -> str:
    resource, _, name = object_prefix(key, 0).partition(b"/")
    document = documents[key]
    if resource == b"events":
        return EVENT
    if is_terminating(document):
        return "it was being deleted already"
    if resource == b"endpoints":
        is_managed = field_at(documents.get(root_of(key) + SERVICES + name), "spec", "selector")
    elif resource == b"endpointslices":
        manager = field_at(document, "metadata", "labels", "endpointslice.kubernetes.io/managed-by")
        is_managed = manager in _SLICE_CONTROLLERS
    else:
        is_managed = resource == b"leases" or is_controlled_pod(document)
    return _BY_CONTROLLER if is_managed else ""


def _orphans(documents: Documents, left_out: Mapping[bytes, str]) -> list[bytes]:
    uids = {uid_of(documents[key]) for key in left_out} - {""}
    owners = {
        key: owners_of(document) for key, document in documents.items() if key not in left_out
    }
    return [
        key for key, own in owners.items() if own and all(one.get("uid") in uids for one in own)
    ]


def describe_jobs(changes: Iterable[Difference]) -> list[str]:
    """Return a note for each Job that will run again."""
    notes = []
    for key, job in _of_resource(changes, b"jobs/"):
        conditions = mappings(field_at(job, "status", "conditions"))
        ends = (one for one in conditions if one.get("type") in {"Complete", "Failed"})
        is_finished = any(condition.get("status") == "True" for condition in ends)
        if not is_finished and not field_at(job, "spec", "suspend"):
            notes.append(f"{quote(key)}: this Job had not finished, and starts a new Pod")
    return notes


async def find_lost_volumes(client: Client, changes: Iterable[Difference]) -> list[str]:
    """Describe each claim whose volume is gone.

    Such a claim is restored all the same, or a StatefulSet would start on a new, empty volume.
    """
    losses = []
    for key, claim in _of_resource(changes, b"persistentvolumeclaims/"):
        if name := field_at(claim, "spec", "volumeName"):
            kvs = (await client.kv.get(root_of(key) + f"persistentvolumes/{name}".encode())).kvs
            if not kvs or not _awaits(parse_object(kvs[0].value), claim):
                losses.append(f"{quote(key)}: its volume {name} is deleted, or another claim's")
    return losses


def _awaits(volume: dict[str, Any] | None, claim: dict[str, Any]) -> bool:
    """Return whether a volume can be bound to the claim again, or cannot be decoded."""
    is_reclaimed = field_at(volume, "status", "phase") in {"Released", "Failed"} and field_at(
        volume, "spec", "persistentVolumeReclaimPolicy"
    ) in {"Delete", "Recycle"}
    is_taken = field_at(volume, "spec", "claimRef", "uid") not in {None, "", uid_of(claim)}
    return not (is_terminating(volume) or is_reclaimed or is_taken)


def _of_resource(
    changes: Iterable[Difference], resource: bytes
) -> list[tuple[bytes, dict[str, Any]]]:
    values = (one.after for one in changes if one.after and object_prefix(one.key, 1) == resource)
    return [(kv.key, document) for kv in values if (document := parse_object(kv.value))]
