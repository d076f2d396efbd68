"""Refuses to restore a value that the API server may be unable to read.

One such Secret fails every list of Secrets, cannot be deleted through the API, and keeps the API
server from becoming ready after its next start. Only its configuration tells which keys it has,
and a name may be given to a new key. So each value needs a witness: a live value of its resource
with the same header, which was stored at the same time. Both were readable then, and one still is.

Source: docs/facts/kubernetes.md, "Values".
"""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import aclosing, suppress
from typing import Final

from google.protobuf.message import DecodeError

from kvorum.golang.quote import quote
from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.kubernetes import ENCRYPTED, object_prefix
from kvorum.ops.keys.kubernetes_schema import last_fields
from kvorum.ops.keys.reader import read
from kvorum.ops.operation.checks import Checks
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

ENCRYPTION_CHECK: Final = "encryption-key"
_HEADER_FIELDS: Final = 5
"""`k8s:enc:PROVIDER:VERSION:NAME:`"""


def _header_of(value: bytes) -> bytes:
    """Return what names a value's key; nothing for a plain value."""
    if not value.startswith(ENCRYPTED):
        return b""
    *fields, data = value.split(b":", _HEADER_FIELDS)
    key_id = b""
    if fields[2:4] == [b"kms", b"v2"]:  # its name is the plugin's, which no rotation changes
        with suppress(DecodeError, TypeError):
            key_id += last_fields(data).get(2, b"")  # the protobuf field EncryptedObject.keyID
    return b":".join([*fields, key_id])


async def require_witnesses(
    history: History, values: Iterable[KeyValue], point: int, checks: Checks
) -> None:
    """Raise RefusedError for a value without a witness. None of them had ended at `point`."""
    groups: dict[tuple[bytes, bytes], list[KeyValue]] = defaultdict(list)
    for kv in values:
        if path := object_prefix(kv.key, depth=0):
            groups[kv.key.removesuffix(path.partition(b"/")[2]), _header_of(kv.value)].append(kv)
    for (resource, header), kvs in groups.items():
        if not (key := await _find_unwitnessed(history, resource, header, kvs, point)):
            continue
        what = f"encrypted with {quote(header)}" if header else "not encrypted"
        checks.refuse(
            ENCRYPTION_CHECK,
            f"{quote(key)} is {what}, and no live value under {quote(resource)} shows that the API"
            " server can still read it. A value that it cannot read stops it",
            f"add {'that very key' if header else 'the provider `identity`'} to the"
            " EncryptionConfiguration of every API server"
            + (", or keep it enabled in the KMS" if header.startswith(ENCRYPTED + b"kms") else ""),
            "Once all have it",
        )


async def _find_unwitnessed(
    history: History, resource: bytes, header: bytes, kvs: list[KeyValue], point: int
) -> bytes:
    """Return the key of a value in `kvs` that has no witness; empty if all have one."""
    witnesses: dict[bytes, KeyValue] = {}
    is_empty = True
    async with aclosing(read(history.client, prefix_range(resource))) as stored:
        async for live in stored:
            is_empty = False
            if _header_of(live.value) == header:
                if not header or (live.mod_revision <= point and not history.is_foreign):
                    return b""
                witnesses[live.key] = live
    revisions = [kv.mod_revision for kv in witnesses.values()]
    if history.is_foreign:  # another history's backups: only equal bytes date a witness
        copies = history.values_at([(key, history.named_revision) for key in witnesses])
        revisions = [kv.mod_revision async for kv in copies if kv.value == witnesses[kv.key].value]
    if not revisions:
        return b"" if is_empty and not header else kvs[0].key
    oldest = min(revisions)
    older = {kv.key: kv.mod_revision for kv in kvs if max(kv.mod_revision, point) < oldest}
    async for kv in history.values_at([(key, oldest) for key in older], may_lack=True):
        if kv.mod_revision == older[kv.key]:
            del older[kv.key]
    return min(older, default=b"")
