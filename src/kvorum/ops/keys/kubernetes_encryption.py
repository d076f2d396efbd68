"""Refuses to restore a value that the API server may be unable to decrypt.

One such Secret fails every list of Secrets, cannot be deleted through the API, and keeps the API
server from becoming ready after its next start. Only its configuration tells which keys it has,
for each resource. A live value of that resource is the evidence that etcd holds.

Source: docs/facts/kubernetes.md, "Values".
"""

from collections.abc import AsyncIterable
from contextlib import aclosing
from typing import Final

from kvorum.client import Client
from kvorum.golang.quote import quote
from kvorum.ops.checks import Checks
from kvorum.ops.keys.batches import Planned
from kvorum.ops.keys.kubernetes import ENCRYPTED, object_prefix
from kvorum.ops.keys.reader import read
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

ENCRYPTION_CHECK: Final = "encryption-key"
_HEADER_FIELDS: Final = 5
"""`k8s:enc:PROVIDER:VERSION:NAME:`"""


def is_encrypted(kv: KeyValue) -> bool:
    return kv.value.startswith(ENCRYPTED)


async def require_live_encryption(
    client: Client, planned: AsyncIterable[Planned], checks: Checks
) -> None:
    """Raise RefusedError unless a live value has the provider and key name of each planned one."""
    examples: dict[tuple[bytes, bytes], bytes] = {}
    async for change, skip in planned:
        kv = change.after
        if kv and not skip and is_encrypted(kv) and (path := object_prefix(kv.key, 0)):
            header = b":".join(kv.value.split(b":", _HEADER_FIELDS)[:_HEADER_FIELDS]) + b":"
            resource = kv.key.removesuffix(path.partition(b"/")[2])
            examples.setdefault((resource, header), kv.key)
    for (resource, header), key in examples.items():
        if not await _has_value(client, resource, header):
            checks.refuse(
                ENCRYPTION_CHECK,
                f"{quote(key)} is encrypted with {quote(header)}, and no live value under"
                f" {quote(resource)} is. A value that the API server cannot decrypt stops it",
                "add that key to the EncryptionConfiguration of every API server",
                "Once all have it",
            )


async def _has_value(client: Client, resource: bytes, header: bytes) -> bool:
    async with aclosing(read(client, prefix_range(resource))) as kvs:
        async for kv in kvs:
            if kv.value.startswith(header):
                return True
    return False
