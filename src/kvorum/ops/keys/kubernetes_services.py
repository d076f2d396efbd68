"""The cluster IPs and node ports of restored Services.

The API server allocates them when it creates a Service, which a restore bypasses. It reserves a
cluster IP again within seconds, but would give a node port to the next Service for minutes.

Source: docs/facts/kubernetes.md, "Services".
"""

import base64
from collections.abc import Iterable, Sequence
from typing import Any, Final

from kvorum.client import Client, compare_mod, op_put
from kvorum.ops.keys.kubernetes import (
    SERVICES,
    field_at,
    manifest_of,
    mappings,
    parse_object,
    root_of,
)
from kvorum.ops.keys.kubernetes_schema import to_json
from kvorum.ops.keys.reader import Difference, read
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

NODE_PORTS: Final = b"ranges/servicenodeports"
_HEADLESS: Final = "None"


def _is_service(key: bytes) -> bool:
    return key.startswith(root_of(key) + SERVICES)


def _addresses(kv: KeyValue | None) -> set[str | int]:
    """Return a Service's cluster IPs as strings, and its node ports as numbers."""
    spec = field_at(parse_object(kv.value) if kv else None, "spec")
    ips = field_at(spec, "clusterIPs")
    found = [field_at(spec, "clusterIP"), *(ips if isinstance(ips, list) else ())]
    found += [port.get("nodePort") for port in mappings(field_at(spec, "ports"))]
    found.append(field_at(spec, "healthCheckNodePort"))
    return {one for one in found if one and isinstance(one, str | int)} - {_HEADLESS}


async def find_displaced(client: Client, changes: Sequence[Difference]) -> list[Difference]:
    """Return the changes that would give a Service another one's cluster IP or node port."""
    services = {change.key: change for change in changes if _is_service(change.key)}
    displaced = []
    for root in {root_of(key) for key in services}:
        live = read(client, prefix_range(root + SERVICES))
        taken = {one async for kv in live if kv.key not in services for one in _addresses(kv)}
        own = [change for change in services.values() if root_of(change.key) == root]
        # A Service that exists has the older right to what it keeps.
        for change in sorted(own, key=lambda change: change.before is None):
            is_free = taken.isdisjoint(_addresses(change.after))
            taken |= _addresses(change.after if is_free else change.before)
            if not is_free:
                displaced.append(change)
    return displaced


def manifest_without_addresses(service: KeyValue) -> dict[str, Any]:
    """Return a manifest for which the API server allocates new ones."""
    document = parse_object(service.value)
    assert document is not None
    manifest = manifest_of(document)
    spec = manifest["spec"]
    spec.pop("healthCheckNodePort", None)
    if spec.get("clusterIP") != _HEADLESS:
        spec.pop("clusterIP", None)
        spec.pop("clusterIPs", None)
    for port in mappings(spec.get("ports")):
        port.pop("nodePort", None)
    return manifest


async def reserve_node_ports(client: Client, changes: Iterable[Difference]) -> None:
    """Set their bits in the allocator's bitmap. The API server frees those that stay unused."""
    ports: dict[bytes, set[int]] = {}
    for change in changes:
        if _is_service(change.key):
            numbers = {one for one in _addresses(change.after) if isinstance(one, int)}
            ports.setdefault(root_of(change.key) + NODE_PORTS, set()).update(numbers)
    for key, numbers in ports.items():
        while numbers and (kvs := (await client.kv.get(key)).kvs):
            if (value := _with_ports(kvs[0].value, numbers)) is None:
                break
            txn = client.kv.txn().when(compare_mod(key, "=", kvs[0].mod_revision))
            if (await txn.then(op_put(key, value)).commit()).succeeded:
                break


def _with_ports(value: bytes, ports: set[int]) -> bytes | None:
    """Return a RangeAllocation with these ports; None if it has them, or cannot be decoded."""
    document = parse_object(value) or {}
    first, _, last = str(document.get("range")).partition("-")
    if not (first.isdecimal() and last.isdecimal()):
        return None
    data = document.get("data") or b""
    old = new = int.from_bytes(data if isinstance(data, bytes) else base64.b64decode(data))
    for port in ports:
        if int(first) <= port <= int(last):
            new |= 1 << (port - int(first))
    data = new.to_bytes((new.bit_length() + 7) // 8)
    return None if new == old else to_json(document | {"data": data})
