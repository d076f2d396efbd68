"""The rollbacks that undo a run of batches, and no other client's write."""

from __future__ import annotations

from dataclasses import dataclass

from kvorum.ops.keys.batches import Batch
from kvorum.ops.keys.names import common_prefix
from kvorum.ops.keys.rollback import CHANGES_BYTES_MAX, CHANGES_MAX


@dataclass(slots=True)
class Undo:
    """Consecutive revisions that one rollback of `prefix` can undo."""

    prefix: bytes
    first_revision: int
    last_revision: int
    count: int
    size_bytes: int


def add_undo(undos: list[Undo], batch: Batch) -> None:
    """Extend the last rollback by a batch that was written, or add another."""
    changes, revision = batch.changes, batch.revision
    prefix = common_prefix(changes[0].key, changes[-1].key)
    size_bytes = sum(len(one.key) + (len(one.before.value) if one.before else 0) for one in changes)
    new = Undo(prefix, revision, revision, len(changes), size_bytes)
    if undos and (last := undos[-1]).last_revision + 1 == revision:
        prefix = common_prefix(last.prefix, prefix)
        count, size_bytes = last.count + new.count, last.size_bytes + size_bytes
        if count <= CHANGES_MAX and size_bytes <= CHANGES_BYTES_MAX:
            new = Undo(prefix, undos.pop().first_revision, revision, count, size_bytes)
    undos.append(new)
