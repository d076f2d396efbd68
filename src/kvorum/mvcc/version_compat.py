"""The differences between etcd versions in compaction and hashing.

Members compare their hashes, so one that emulates an older version must delete and hash the same
rows as that version.

Source: docs/facts/disk.md, "Compaction" and "Hashes".
"""

from dataclasses import dataclass, replace

from kvorum.storage.buckets import CONSISTENT_INDEX, STORAGE_VERSION, TERM


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """One version's behavior. The defaults are those of the newest."""

    keep_tombstone_at_compact: bool = True
    """A tombstone exactly at the compact revision stays until the next compaction."""

    hash_skips_tombstone_at_compact: bool = True
    """HashKV skips such a tombstone, so that members with either rule agree."""

    hash_at_compact_revision: bool = True
    """HashKV accepts the compact revision itself."""

    hash_compactions: bool = True
    """HashKV returns the hash of a compaction for its revision; see `CompactionHashes`."""

    hash_ignored_meta: frozenset[bytes] = frozenset((CONSISTENT_INDEX, TERM, STORAGE_VERSION))
    """Keys of the bucket `meta` that Hash skips."""

    check_sort_options: bool = True
    """A range with an unknown sort order or target is rejected."""


V3_6 = Rules()
"""etcd 3.6. Late 3.4 (from 3.4.34) and late 3.5 (from 3.5.16) compact and hash keys alike."""

V3_5 = Rules(
    hash_ignored_meta=frozenset((CONSISTENT_INDEX, TERM)),
    check_sort_options=False,
)
"""etcd 3.5.26. Its HashKV agrees with that of early 3.5."""

V3_4 = Rules(
    keep_tombstone_at_compact=False,
    hash_skips_tombstone_at_compact=False,
    hash_compactions=False,
    hash_ignored_meta=frozenset((CONSISTENT_INDEX,)),
    check_sort_options=False,
)
"""etcd 3.4.33."""

V3_3 = replace(V3_4, hash_at_compact_revision=False)
"""etcd 3.2 and 3.3, and early 3.4 (checked with 3.4.23)."""
