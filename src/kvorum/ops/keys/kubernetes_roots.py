"""Finds the API servers' prefixes in a cluster: each has the namespace `kube-system`."""

from collections.abc import Iterable
from contextvars import ContextVar
from typing import Final

from kvorum.client import Client
from kvorum.ops.keys.kubernetes import CBOR, ENCRYPTED, NAMESPACES, known_roots
from kvorum.ops.keys.kubernetes_schema import MAGIC
from kvorum.ops.keys.reader import read_current
from kvorum.proto.kv_pb2 import KeyValue

KUBE_SYSTEM: Final = NAMESPACES + b"kube-system"
PARTS_MAX: Final = 8
_last_folder: ContextVar[bytes] = ContextVar("_last_folder", default=b"")


async def learn_roots(client: Client, keys: Iterable[bytes]) -> None:
    """Add the prefixes above these keys to `known_roots`, for the rest of the task."""
    markers = set()
    for key in keys:
        parts = key.split(b"/", PARTS_MAX)
        markers |= {b"/".join([*parts[:count], KUBE_SYSTEM]) for count in range(2, len(parts))}
    roots = {key.removesuffix(KUBE_SYSTEM) for key in await read_current(client, markers)}
    add_roots(roots)


async def learn_roots_of(client: Client, kv: KeyValue) -> None:
    """Learn the prefix of what may be an object: protobuf (`MAGIC`), encrypted, CBOR or JSON."""
    if (
        kv.value.startswith((MAGIC, ENCRYPTED, CBOR))
        or b'"apiVersion"' in kv.value
        or b"/secrets/" in kv.key
    ):
        folder = kv.key.rpartition(b"/")[0]
        if kv.key.endswith(b"/" + KUBE_SYSTEM):  # it may have been deleted with all the others
            add_roots([kv.key.removesuffix(KUBE_SYSTEM)])
        elif not kv.key.startswith(known_roots.get()) and folder != _last_folder.get():
            _last_folder.set(folder)
            await learn_roots(client, [kv.key])


def add_roots(roots: Iterable[bytes]) -> None:
    known_roots.set(tuple(sorted({*known_roots.get(), *roots}, key=len, reverse=True)))
