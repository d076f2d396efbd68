"""The KV hash of the model. Members that agree on a hash may all be wrong."""

import google_crc32c

from kvorum.proto.kv_pb2 import Event, KeyValue
lazy from tests.simulation.model.oracle import Oracle


def of(oracle: Oracle, revision: int, compacted: int) -> int | None:
    """Return etcd's hash: of the rows after `compacted`, and of the older ones that are visible.

    Without a live key it depends on the progress of compaction, as in stock, so there is none.
    """
    model, compacted = oracle.model, max(compacted, 0)
    if revision <= 0 or not (live := model.keys[revision]):
        return None
    if (revision, compacted) not in oracle.hashes:
        older = {kv.mod_revision for kv in live.values() if kv.mod_revision <= compacted}
        parts = [b"key"]
        later = range(max(compacted, model.first_revision) + 1, revision + 1)
        for main in (*sorted(older), *later):
            for sub, event in enumerate(model.events[main]):
                if main > compacted or live.get(event.kv.key) == event.kv:
                    parts += _row(main, sub, event)
        oracle.hashes[revision, compacted] = google_crc32c.value(b"".join(parts))
    return oracle.hashes[revision, compacted]


def _row(main: int, sub: int, event: Event) -> tuple[bytes, bytes]:
    key = main.to_bytes(8, "big") + b"_" + sub.to_bytes(8, "big")
    if event.type == Event.DELETE:
        return key + b"t", KeyValue(key=event.kv.key).SerializeToString()
    return key, event.kv.SerializeToString()
