"""Saves a member's key index some revisions late, loads it and compares it with the model.

A real save is over before many keys have changed, and only a restart soon after it reads the file.
"""

from io import BytesIO

from kvorum.mvcc import saved_index
from kvorum.mvcc.record import create_of, version_of
from kvorum.mvcc.revision import main_of
from kvorum.mvcc.store import Store
from tests.simulation.checks.divergence import Comparisons
from tests.simulation.model.model import Model

MARK = bytes(saved_index.MARK_BYTES)


class LateSave:
    """Begins a save, in a store without a running compaction. It must not disturb the member."""

    def __init__(self, store: Store, delay: int) -> None:
        self._store, self._compacted = store, store.compact_revision
        self._saving = saved_index.Saving(store, MARK)
        self._saving.close()  # so compactions do not wait for it
        self.due_revision = store.revision + delay

    def compare(self, store: Store, model: Model) -> Comparisons:
        """Yield nothing if a restart, a snapshot or a compaction has come in between."""
        saving, keeps_tombstone = self._saving, store.rules.keep_tombstone_at_compact
        if store is not self._store or saving.is_void or store.compact_revision != self._compacted:
            return
        saved = saved_index._read(BytesIO(b"".join(saving.chunks())), [MARK], keeps_tombstone)
        keys = model.keys[saving.revision]
        records = {key: saved.index.record(key) for key in saved.index.live}
        yield (
            f"saved index of revision {saving.revision}",
            {key: (create_of(one), main_of(one), version_of(one)) for key, one in records.items()},
            {key: (kv.create_revision, kv.mod_revision, kv.version) for key, kv in keys.items()},
        )
        yield "saved leases", saved.leases, {key: kv.lease for key, kv in keys.items() if kv.lease}
