"""The proxy's KV service: caches ranges, and invalidates them on writes."""

from collections.abc import Mapping
from typing import Any

from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse
from kvorum.proxy.cache import RangeCache
from kvorum.proxy.connections import Caller
from kvorum.proxy.forward import UnaryHandler

_KV = "/etcdserverpb.KV"


class CachedKeys:
    """Wraps the forwarding KV handlers with the range cache.

    Args:
        passed: The forwarding handlers, by path.
        cache: The cache. Its keys are without the namespace prefix.
    """

    def __init__(self, passed: Mapping[str, UnaryHandler], cache: RangeCache) -> None:
        self._passed = passed
        self._cache = cache

    def methods(self) -> dict[str, UnaryHandler]:
        """Return the wrapped handlers by path."""
        return {
            f"{_KV}/Range": self.range,
            f"{_KV}/Put": self._after(f"{_KV}/Put"),
            f"{_KV}/DeleteRange": self._after(f"{_KV}/DeleteRange"),
            f"{_KV}/Txn": self.txn,
            f"{_KV}/Compact": self.compact,
        }

    async def range(self, caller: Caller, request: Any, raw: bytes) -> bytes:
        """Serve a range. Linearizable responses are cached too, for later serializable reads.

        Authenticated requests bypass the cache, because permissions differ by user.
        """
        if caller.has_token:
            return await self._passed[f"{_KV}/Range"](caller, request, raw)
        cache = self._cache
        key, range_end = request.key, request.range_end  # before a namespace rewrites them
        if request.serializable:
            cached = cache.get(raw)
            if cached is not None:
                return cached
        else:  # cache it under the bytes that the same serializable request would have
            request.serializable = True
            serializable_raw: bytes = request.SerializeToString()
            request.serializable = False
        read = cache.begin_read(key, range_end)
        try:
            response = await self._passed[f"{_KV}/Range"](caller, request, raw)
            cache.add(raw if request.serializable else serializable_raw, read, response)
        finally:
            cache.end_read(read)
        return response

    def _after(self, path: str) -> UnaryHandler:
        """Wrap a write so that it invalidates its keys in the cache."""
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
    """Return the ranges that a transaction may write in either branch."""
    ranges: list[tuple[bytes, bytes]] = []
    for operation in (*txn.success, *txn.failure):
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            ranges += _written(operation.request_txn)
        elif kind == "request_put":
            ranges.append((operation.request_put.key, b""))
        elif kind == "request_delete_range":
            deletion = operation.request_delete_range
            ranges.append((deletion.key, deletion.range_end))
    return ranges


def in_order(range_: UnaryHandler) -> UnaryHandler:
    """Wrap a range handler so that response revisions never decrease.

    A stale response from a lagging member is replaced by a linearizable read.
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
