"""The KV API: get, put, delete, transactions and compaction."""

from collections.abc import AsyncGenerator

from kvorum.client.calls.call import DEFAULT, Service, Timeout
from kvorum.client.calls.methods import (
    COMPACT,
    DELETE_RANGE,
    PUT,
    RANGE,
    RANGE_STREAM,
    TXN,
    TXN_READ,
)
from kvorum.client.errors import ConnectionLostError
from kvorum.client.txn import Txn
from kvorum.proto.rpc_pb2 import (
    CompactionRequest,
    CompactionResponse,
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    TxnRequest,
    TxnResponse,
)


class KV(Service):
    """Key-value operations, available as `Client.kv`.

    Every call takes a timeout and can raise `kvorum.errors.WireError`. To read a prefix, use `await
    kv.get(*prefix_range(b"job/"))`.
    """

    __slots__ = ()

    async def get(
        self,
        key: bytes,
        range_end: bytes = b"",
        *,
        revision: int = 0,
        limit: int = 0,
        sort_order: RangeRequest.SortOrder = RangeRequest.NONE,
        sort_target: RangeRequest.SortTarget = RangeRequest.KEY,
        keys_only: bool = False,
        count_only: bool = False,
        serializable: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> RangeResponse:
        """Read a key, or the keys in `[key, range_end)`.

        Args:
            key: The key, or the start of the range.
            range_end: Exclusive end of the range. If empty, only `key` is read.
            revision: Revision to read at. 0 means the current revision.
            limit: Maximum number of keys, or 0 for all. `more` in the response marks truncation.
            sort_order: Sort direction. The default is ascending by key.
            sort_target: Field to sort by.
            keys_only: Omit the values.
            count_only: Return only the number of keys.
            serializable: Read locally on one member, which may be stale, instead of linearizably.
            timeout_s: Defaults to `ClientOptions.timeout_s`.

        Raises:
            CompactedError: `revision` has been compacted.
            FutureRevisionError: `revision` is greater than the current revision.
        """
        request = RangeRequest(
            key=key,
            range_end=range_end,
            revision=revision,
            limit=limit,
            sort_order=sort_order,
            sort_target=sort_target,
            keys_only=keys_only,
            count_only=count_only,
            serializable=serializable,
        )
        return await self.range(request, timeout_s=timeout_s)

    async def range(self, request: RangeRequest, *, timeout_s: Timeout = DEFAULT) -> RangeResponse:
        """Send a `RangeRequest`."""
        return await self._call(RANGE, request, timeout_s)

    async def range_stream(
        self, request: RangeRequest, *, timeout_s: float | None = None
    ) -> AsyncGenerator[RangeResponse]:
        """Stream a range in chunks, all at one revision. Requires etcd 3.7 or later.

        The last chunk also carries the header, `more` and `count`. To stop early, close the
        iterator (`contextlib.aclosing`).

        Source: etcd 3.7, documentation of RangeStream.

        Args:
            request: The range. Custom sort orders and revision filters are not supported.
            timeout_s: Timeout for the whole stream. With `None`, only reaching a member is limited,
                by `ClientOptions.timeout_s`.

        Raises:
            StatusError: With code UNIMPLEMENTED, if the member is too old or cannot stream this
                request. Use `range` instead.
            CompactedError: The revision has been compacted, possibly during the stream.
            FutureRevisionError: The revision is greater than the current revision.
        """
        stream, response = await self._transport.server_stream(
            RANGE_STREAM, request, timeout_s=timeout_s
        )
        if response is None:  # even an empty range has a chunk, with the header
            raise ConnectionLostError("the server closed the stream", stream.endpoint.text)
        try:
            while response is not None:
                yield response.range_response
                response = await stream.next()
        finally:
            stream.cancel()

    async def put(
        self,
        key: bytes,
        value: bytes = b"",
        *,
        lease: int = 0,
        prev_kv: bool = False,
        ignore_value: bool = False,
        ignore_lease: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> PutResponse:
        """Write a key.

        Args:
            key: The key.
            value: The new value.
            lease: ID of the lease to attach the key to, or 0 for none.
            prev_kv: Return the previous key-value pair.
            ignore_value: Keep the current value.
            ignore_lease: Keep the current lease.
            timeout_s: Defaults to `ClientOptions.timeout_s`.

        Raises:
            LeaseNotFoundError: The lease does not exist.
            KeyNotFoundError: `ignore_value` or `ignore_lease` is set and the key does not exist.
        """
        request = PutRequest(
            key=key,
            value=value,
            lease=lease,
            prev_kv=prev_kv,
            ignore_value=ignore_value,
            ignore_lease=ignore_lease,
        )
        return await self.put_request(request, timeout_s=timeout_s)

    async def put_request(
        self, request: PutRequest, *, timeout_s: Timeout = DEFAULT
    ) -> PutResponse:
        """Send a `PutRequest`."""
        return await self._call(PUT, request, timeout_s)

    async def delete(
        self,
        key: bytes,
        range_end: bytes = b"",
        *,
        prev_kv: bool = False,
        timeout_s: Timeout = DEFAULT,
    ) -> DeleteRangeResponse:
        """Delete a key, or the keys in `[key, range_end)`. The response has the count."""
        request = DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv)
        return await self.delete_range(request, timeout_s=timeout_s)

    async def delete_range(
        self, request: DeleteRangeRequest, *, timeout_s: Timeout = DEFAULT
    ) -> DeleteRangeResponse:
        """Send a `DeleteRangeRequest`."""
        return await self._call(DELETE_RANGE, request, timeout_s)

    def txn(self) -> Txn:
        """Return a builder for a transaction."""
        return Txn(self.commit)

    async def commit(self, request: TxnRequest, *, timeout_s: Timeout = DEFAULT) -> TxnResponse:
        """Send a `TxnRequest`.

        Raises:
            TooManyOpsError: The transaction exceeds `--max-txn-ops`.
            DuplicateKeyError: It modifies a key more than once.
        """
        method = TXN_READ if only_reads(request) else TXN
        return await self._call(method, request, timeout_s)

    async def compact(
        self, revision: int, *, physical: bool = False, timeout_s: Timeout = DEFAULT
    ) -> CompactionResponse:
        """Compact the history before `revision`. With `physical`, wait until it has been deleted.

        Raises:
            CompactedError: `revision` has already been compacted.
            FutureRevisionError: `revision` is greater than the current revision.
        """
        request = CompactionRequest(revision=revision, physical=physical)
        return await self._call(COMPACT, request, timeout_s)


def only_reads(request: TxnRequest) -> bool:
    return all(
        op.WhichOneof("request") == "request_range"
        for branch in (request.success, request.failure)
        for op in branch
    )
