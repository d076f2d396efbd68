"""Watch events: one change of one key.

The store creates them at the end of a write transaction, or from history for an unsynced watcher.
An event is encoded once, however many watchers receive it.

Source: etcd api/mvccpb/kv.proto (Event), api/etcdserverpb/rpc.proto (WatchResponse.events = 11).
"""

from kvorum.proto.wire import varint


class Event:
    """A put or a delete.

    `kv` is an encoded `mvccpb.KeyValue`: a put's stored bytes, or a delete's key and mod_revision.
    For a delete, `create_revision` and `version` are 0.
    """

    __slots__ = ("_frame", "create_revision", "is_delete", "key", "kv", "mod_revision", "version")

    def __init__(
        self,
        is_delete: bool,
        key: bytes,
        kv: bytes,
        mod_revision: int,
        create_revision: int = 0,
        version: int = 0,
    ) -> None:
        self.is_delete = is_delete
        self.key = key
        self.kv = kv
        self.mod_revision = mod_revision
        self.create_revision = create_revision
        self.version = version
        self._frame: bytes | None = None

    def frame(self) -> bytes:
        """Return the event encoded as field 11 of `WatchResponse`. Cached."""
        if self._frame is None:
            self._frame = self.frame_with_prev(None)
        return self._frame

    def frame_with_prev(self, prev_kv: bytes | None) -> bytes:
        """Encode the event with `prev_kv`. Not cached.

        Args:
            prev_kv: the encoded KeyValue at `mod_revision - 1`; None if absent or compacted.
        """
        kv = self.kv
        head = (b"\x08\x01\x12" if self.is_delete else b"\x12") + varint(len(kv))
        prev_head = b"" if prev_kv is None else b"\x1a" + varint(len(prev_kv))
        prev_kv = prev_kv or b""
        size = len(head) + len(kv) + len(prev_head) + len(prev_kv)
        return b"".join((b"\x5a", varint(size), head, kv, prev_head, prev_kv))

    def __repr__(self) -> str:
        kind = "DELETE" if self.is_delete else "PUT"
        return f"Event({kind} {self.key!r} at {self.mod_revision})"
