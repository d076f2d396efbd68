"""Reading a range in pages that grow.

For each page, stock etcd walks over all remaining keys of the range to count them. So pages of a
fixed size would cost it quadratic time.
"""

from contextlib import suppress
from time import monotonic
from typing import Final

from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.client.errors import ConnectDeadlineError, DeadlineExceededError
from kvorum.errors import Code, CompactedError, WireError, status_of
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import RangeResponse, ResponseHeader
lazy from kvorum.client.client import Client

PAGE_KEYS: Final = 1000
"""The size of the first page, and of the smallest."""
PAGE_BYTES: Final = 16 * 1024 * 1024
GROWTH_MAX: Final = 4
TIMEOUT_SHARE: Final = 0.25
"""A page should take at most this part of its timeout."""
PAGED_READS_MAX: Final = 2
"""If compactions overtake this many, the range is read in one request."""


class Pages:
    """The pages of the range `[key, end)`, all at one revision.

    Attributes:
        revision: That revision. If it is 0, the first page sets it.
        is_done: Whether the last page has been read.
    """

    def __init__(
        self,
        client: Client,
        key: bytes,
        end: bytes,
        revision: int,
        timeout_s: Timeout,
        *,
        keys_only: bool = False,
    ) -> None:
        self._kv, self._options = client.kv, client.transport.options
        self._key, self._end, self._keys_only = key, end, keys_only
        self._timeout_s = self._options.timeout_s if timeout_s is DEFAULT else timeout_s
        self._limit = PAGE_KEYS
        self.revision = revision
        self.is_done = False

    async def read(self) -> RangeResponse:
        """Return the next page."""
        while True:
            started_s = monotonic()
            try:
                page = await self._kv.get(
                    self._key,
                    self._end,
                    limit=self._limit,
                    revision=self.revision,
                    keys_only=self._keys_only,
                    timeout_s=self._timeout_s,
                )
                break
            except WireError as error:
                if self._limit == PAGE_KEYS or not _may_be_too_large(error):
                    raise
                self._limit = PAGE_KEYS
        self.revision = self.revision or page.header.revision
        self.is_done = not page.more
        if page.more:
            self._key = page.kvs[-1].key + b"\0"
            self._resize(page, monotonic() - started_s)
        return page

    def _resize(self, page: RangeResponse, took_s: float) -> None:
        size_bytes = min(PAGE_BYTES, self._options.receive_bytes_max // 2)
        growth = min(GROWTH_MAX, size_bytes / page.ByteSize())
        if self._timeout_s is not None and took_s > 0:
            growth = min(growth, TIMEOUT_SHARE * self._timeout_s / took_s)
        self._limit = max(PAGE_KEYS, int(len(page.kvs) * growth))


async def read_range(
    client: Client,
    key: bytes,
    end: bytes,
    *,
    revision: int = 0,
    limit: int = 0,
    keys_only: bool = False,
    timeout_s: Timeout = DEFAULT,
) -> tuple[list[KeyValue], ResponseHeader]:
    """Return the keys of a range at one revision, and the header of the first response.

    With `revision` 0, that is the revision in the header. If a compaction overtakes the pages, the
    read starts again. After `PAGED_READS_MAX` attempts, or with a `limit`, it is a single request.
    """
    for _ in range(0 if limit else PAGED_READS_MAX):
        pages = Pages(client, key, end, revision, timeout_s, keys_only=keys_only)
        first = await pages.read()
        kvs = list(first.kvs)
        with suppress(CompactedError):  # start again; a given revision then fails for good
            while not pages.is_done:
                kvs += (await pages.read()).kvs
            return kvs, first.header
    whole = await client.kv.get(
        key, end, revision=revision, limit=limit, keys_only=keys_only, timeout_s=timeout_s
    )
    return list(whole.kvs), whole.header


def _may_be_too_large(error: WireError) -> bool:
    """Return whether a smaller page may succeed: this one was too slow, or hit a size limit."""
    if isinstance(error, DeadlineExceededError):
        return not isinstance(error, ConnectDeadlineError)
    return status_of(error) is Code.RESOURCE_EXHAUSTED
