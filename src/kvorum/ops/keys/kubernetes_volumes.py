"""Finds the claims that an undo does not bring back to their data."""

from collections.abc import Iterable
from typing import Any

from kvorum.client import Client
from kvorum.golang.quote import quote
from kvorum.ops.keys.kubernetes import (
    field_at,
    is_terminating,
    parent_keys,
    parse_object,
    root_of,
    split_key,
    uid_of,
)
from kvorum.ops.keys.reader import read, read_current
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range


async def find_lost_volumes(client: Client, wanted: Iterable[KeyValue], point: int) -> list[str]:
    """Describe each wanted claim that is not on its old volume.

    One whose volume is gone is restored all the same, or a StatefulSet would start on an empty one.
    """
    values = {kv.key: kv for kv in wanted}
    claims = [key for key in values if split_key(key)[0] == b"persistentvolumeclaims"]
    live, losses, volumes = await read_current(client, claims), [], {}
    for root in set(map(root_of, claims)):
        async for kv in read(client, prefix_range(root + b"persistentvolumes/")):
            volumes[kv.key] = parse_object(kv.value)
    for key in claims:
        old, new = (parse_object(kv.value) for kv in (values[key], live.get(key, values[key])))
        if not (name := field_at(old, "spec", "volumeName")):
            continue
        volume = root_of(key) + f"persistentvolumes/{name}".encode()
        if field_at(new, "spec", "volumeName") != name:
            losses.append(
                f"{quote(key)}: it was created again, and is not on its volume {name}. To return"
                f" to that, delete the new claim, and undelete with --to-revision={point}"
            )
        elif volume not in volumes or not _awaits(volumes[volume], new):
            losses.append(f"{quote(key)}: its volume {name} is deleted, or another claim's")
    for key, document in volumes.items():  # the namespace may have been deleted once before
        reference = field_at(document, "spec", "claimRef")
        path = f"{field_at(reference, 'namespace')}/{field_at(reference, 'name')}".encode()
        claim, bound = (
            root_of(key) + b"persistentvolumeclaims/" + path,
            str(field_at(reference, "resourceVersion")),
        )
        if claim in values and (namespace := values.get(parent_keys(claim)[0])):
            is_other = field_at(reference, "uid") != uid_of(parse_object(values[claim].value))
            if is_other and bound.isdecimal() and int(bound) < namespace.create_revision:
                name = split_key(key)[2].decode(errors="replace")
                losses.append(f"{quote(claim)}: an earlier deletion has left its volume {name}")
    return losses


def _awaits(volume: dict[str, Any] | None, claim: dict[str, Any] | None) -> bool:
    """Return whether a volume can be bound to the claim again, or cannot be decoded."""
    is_reclaimed = field_at(volume, "status", "phase") in {"Released", "Failed"} and field_at(
        volume, "spec", "persistentVolumeReclaimPolicy"
    ) in {"Delete", "Recycle"}
    is_taken = field_at(volume, "spec", "claimRef", "uid") not in {None, "", uid_of(claim)}
    return not (is_terminating(volume) or is_reclaimed or is_taken)
