"""The KV service of the proxy: ranges come from the cache where that may be."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse
from kvorum.proxy.cache import RangeCache
from kvorum.proxy.connections import Caller
from kvorum.proxy.forward import Pass

_KV = "/etcdserverpb.KV"


class CachedKeys:
    """Methods of KV around those that pass calls on.

    Args:
        passed: these, by path.
        cache: what is kept; keys in it are as clients write them.
    """

    def __init__(self, passed: Mapping[str, Pass], cache: RangeCache) -> None:
        self._passed = passed
        self._cache = cache

    def methods(self) -> dict[str, Pass]:
        """By path."""
        return {
            f"{_KV}/Range": self.range,
            f"{_KV}/Put": self._after(f"{_KV}/Put"),
            f"{_KV}/DeleteRange": self._after(f"{_KV}/DeleteRange"),
            f"{_KV}/Txn": self.txn,
            f"{_KV}/Compact": self.compact,
        }

    async def range(self, caller: Caller, request: Any, raw: bytes) -> bytes:
        """Also a linearizable answer is kept, for others that ask the same less strictly.

        Nothing is kept for users: each may read other keys.
        """
        if caller.has_token:
            return await self._passed[f"{_KV}/Range"](caller, request, raw)
        cache = self._cache
        key, range_end = request.key, request.range_end  # a namespace will change them
        if request.serializable:
            kept = cache.get(raw)
            if kept is not None:
                return kept
        else:
            request.serializable = True
            as_kept: bytes = request.SerializeToString()
            request.serializable = False
        asked = cache.ask(key, range_end)
        try:
            response = await self._passed[f"{_KV}/Range"](caller, request, raw)
            cache.add(raw if request.serializable else as_kept, asked, response)
        finally:
            cache.over(asked)
        return response

    def _after(self, path: str) -> Pass:
        """A write that makes what is kept of its keys old."""
        write = self._passed[path]

        async def call(caller: Caller, request: Any, raw: bytes) -> bytes:
            key, range_end = request.key, getattr(request, "range_end", b"")
            try:
                return await write(caller, request, raw)
            finally:
                self._cache.forget(key, range_end)

        return call

    async def txn(self, caller: Caller, request: Any, raw: bytes) -> bytes:
        written = list(_written(request))
        try:
            return await self._passed[f"{_KV}/Txn"](caller, request, raw)
        finally:
            for key, range_end in written:
                self._cache.forget(key, range_end)

    async def compact(self, caller: Caller, request: Any, raw: bytes) -> bytes:
        try:
            return await self._passed[f"{_KV}/Compact"](caller, request, raw)
        finally:
            self._cache.clear()


def _written(txn: Any) -> list[tuple[bytes, bytes]]:
    """What a transaction may write, whichever branch it takes."""
    found: list[tuple[bytes, bytes]] = []
    for operation in (*txn.success, *txn.failure):
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            found += _written(operation.request_txn)
        elif kind == "request_put":
            found.append((operation.request_put.key, b""))
        elif kind == "request_delete_range":
            deletion = operation.request_delete_range
            found.append((deletion.key, deletion.range_end))
    return found


def in_order(range_: Pass) -> Pass:
    """Ranges that are never behind an earlier answer, whichever member gave that.

    Who asked a member that is behind gets an answer of the whole cluster instead.
    """
    newest = 0

    async def call(caller: Caller, request: Any, raw: bytes) -> bytes:
        nonlocal newest
        response = await range_(caller, request, raw)
        revision = RangeResponse.FromString(response).header.revision
        if revision < newest:
            again = RangeRequest.FromString(raw)
            again.serializable = False
            return await range_(caller, again, again.SerializeToString())
        newest = revision
        return response

    return call
