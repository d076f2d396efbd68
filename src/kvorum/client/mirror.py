"""List-then-watch of a prefix, as in etcd's `mirror.Syncer`."""

from collections.abc import AsyncGenerator

from kvorum.client.pages import Pages
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import EVERYTHING_AFTER, prefix_end
from kvorum.proto.rpc_pb2 import ResponseHeader
lazy from kvorum.client.client import Client
lazy from kvorum.client.watcher import Watcher


class Mirror:
    """Reads the keys under `prefix` at one revision, then watches for later changes."""

    def __init__(self, client: Client, prefix: bytes, revision: int = 0) -> None:
        self._client = client
        self._prefix = prefix
        self._end = prefix_end(prefix) if prefix else EVERYTHING_AFTER
        self._header = ResponseHeader()
        self.revision = revision
        """The revision that the keys are read at, or 0 until it is known."""

    async def pages(self) -> AsyncGenerator[list[KeyValue]]:
        """Yield all keys under the prefix, in pages."""
        start = self._prefix or EVERYTHING_AFTER  # the byte 0, which is also the lowest key
        pages = Pages(self._client, start, self._end, self.revision, timeout_s=None)
        while not pages.is_done:
            page = await pages.read()
            self.revision = pages.revision
            self._header.CopyFrom(page.header)
            yield list(page.kvs)

    def changes(self, *, require_leader: bool = False) -> Watcher:
        """Return a watcher for all changes after `revision`. See `Client.watch`."""
        watcher = self._client.watch(
            self._prefix or EVERYTHING_AFTER,
            self._end,
            start_revision=self.revision + 1,
            require_leader=require_leader,
        )
        watcher.history.add(self._header)  # so that it notices a restore since the read
        return watcher
