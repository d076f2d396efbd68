"""Writes a sound database with what is left of a damaged one, and names what is lost.

The result has only the newest row of each live key, and is compacted at its last revision: with a
hole in the history, a read of an older revision would give a wrong value.

A key whose newest row is lost is left out. The damaged row itself names its key, or else the saved
index does. If neither can, the report says which keys may have an older value.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import batched
from pathlib import Path
from typing import Final

from kvorum.auth.store import ROOT
from kvorum.datadir.stored_state import index_of
from kvorum.errors import CorruptionError, DecodeError
from kvorum.mvcc import saved_index
from kvorum.mvcc.keyvalue import mod_field, summary_of
from kvorum.mvcc.record import is_alive
from kvorum.mvcc.restore import compact_revisions
from kvorum.mvcc.revision import (
    PUT_ROW_BYTES,
    TOMBSTONE_MARK,
    check_row,
    first_row,
    is_tombstone,
    main_of,
    row_key,
)
from kvorum.proto.auth_pb2 import Role, User
from kvorum.proto.wire import read_varint
from kvorum.storage import buckets
from kvorum.storage.bbolt import write_bolt
from kvorum.storage.bbolt.salvage import Loss, Salvage
from kvorum.storage.buckets import AUTH, AUTH_ROLES, AUTH_USERS, BUCKETS, KEY, LEASE, META, Bucket
from kvorum.storage.files import Row
from kvorum.storage.new_database import open_private

CHUNK_ROWS: Final = 64
_NAMED: Final = {AUTH_USERS: "user", AUTH_ROLES: "role"}


def rescue_database(damaged: Path, target: Path, last_index: int) -> list[str]:
    """Write the database `target`, and return a sentence for each loss.

    `last_index` is that of the WAL. It replaces a lost consistent index.

    Raises:
        CorruptionError: not even the list of buckets can be read.
    """
    with damaged.open("rb") as source, open(target, "xb", opener=open_private) as file:
        salvage, losses = Salvage(damaged, source.fileno()), list[str]()
        small = _SmallBuckets(salvage, losses)
        small.keep_authentication()
        meta = small.rows[META]
        if META in small.damaged and buckets.CONSISTENT_INDEX not in meta:
            meta[buckets.CONSISTENT_INDEX] = buckets.encode_u64(last_index)
            losses.append(
                "the writes that only the WAL has: after a crash, usually its last 100 ms"
            )
        finished, scheduled = compact_revisions(meta.get)
        keys = _Keys(salvage, finished)
        keys.add_saved_index(damaged.with_name(saved_index.NAME), salvage.meta.stamp or b"")
        losses += keys.describe_losses()
        if revision := max(keys.revision, finished, scheduled):
            meta[buckets.SCHEDULED_COMPACT_REV] = row_key(revision)
            meta[buckets.FINISHED_COMPACT_REV] = row_key(revision)
        leases = small.rows[LEASE] if LEASE in small.damaged else None

        def rows_of(bucket: Bucket) -> Iterator[tuple[Row, ...]]:
            rows = (
                keys.live(leases, losses) if bucket is KEY else sorted(small.rows[bucket].items())
            )
            return batched(rows, CHUNK_ROWS, strict=False)

        # The stamp still says who wrote last, but no longer names a saved index (`saved_index`).
        stamp = None if salvage.meta.stamp is None else b""
        sources = [(bucket.name, partial(rows_of, bucket)) for bucket in BUCKETS]
        for _ in write_bolt(file, sources, stamp=stamp):
            pass
    applied = index_of(meta.get(buckets.CONSISTENT_INDEX), damaged)
    if losses and 0 < applied < last_index:
        losses.append(
            f"any write that depends on a lost row, among the {last_index - applied} entries that"
            " only the WAL has: a transaction there may take its other branch"
        )
    return losses


def _quoted(name: bytes) -> str:
    return repr(name.decode(errors="backslashreplace"))


class _SmallBuckets:
    """The sound rows of all buckets but `key`."""

    def __init__(self, salvage: Salvage, losses: list[str]) -> None:
        self.rows: dict[Bucket, dict[bytes, bytes]] = {one: {} for one in BUCKETS if one is not KEY}
        self.damaged: set[Bucket] = set()
        self._losses = losses
        for bucket, rows in self.rows.items():
            for item in salvage.rows(bucket.name):
                if isinstance(item, Loss):
                    self.damaged.add(bucket)
                    losses.append(_describe_row(bucket, item))
                else:
                    rows[item[0]] = item[1]

    def keep_authentication(self) -> None:
        """Keep auth enabled if it may have been, with a root user. Without any user it was off."""
        auth, users = self.rows[AUTH], self.rows[AUTH_USERS]
        may_have_users = users or AUTH_USERS in self.damaged
        if AUTH in self.damaged and buckets.AUTH_ENABLED not in auth and may_have_users:
            auth[buckets.AUTH_ENABLED] = b"\1"
            self._losses.append("whether authentication was enabled; it is now")
        if auth.get(buckets.AUTH_ENABLED) == b"\1":
            self.rows[AUTH_ROLES].setdefault(ROOT, Role(name=ROOT).SerializeToString())
            if ROOT not in users:
                root = User(name=ROOT, roles=[ROOT], options={"no_password": True})
                users[ROOT] = root.SerializeToString()
                self._losses.append("root's password; log in with a client certificate for root")


def _describe_row(bucket: Bucket, loss: Loss) -> str:
    if loss.row is None:
        return f"an unknown number of rows of the bucket {bucket.name.decode()}"
    if bucket is LEASE:
        return f"the lease {loss.row[0][:8].hex()}"
    if bucket in _NAMED:
        return f"the {_NAMED[bucket]} {_quoted(loss.row[0])}"
    return f"the row {_quoted(loss.row[0])} of the bucket {bucket.name.decode()}"


@dataclass(slots=True)
class _Gap:
    """Lost rows of unknown keys, between two rows that are known."""

    after: bytes
    before: bytes | None = None

    def has(self, row: bytes) -> bool:
        return self.after < row and (self.before is None or row < self.before)


@dataclass(slots=True)
class _Keys:
    """What is known of the bucket `key`."""

    salvage: Salvage
    compacted: int
    newest: dict[bytes, bytes] = field(default_factory=dict)
    """Each key's newest row, sound or lost."""
    created: dict[bytes, int] = field(default_factory=dict)
    """Each key's `create_revision`, as of the rows so far; 0 once it is deleted."""
    lost: dict[bytes, bytes] = field(default_factory=dict)
    """The key of each lost row, where that is known."""
    gaps: list[_Gap] = field(default_factory=list)
    revision: int = 0
    saved_revision: int = 0

    def __post_init__(self) -> None:
        """Read the bucket. Consecutive losses that cannot be named form one gap."""
        last_row = b""
        for item in self.salvage.rows(KEY.name):
            if isinstance(item, Loss):
                named = self._name_of(item)
            else:
                key, created, _, _ = summary_of(item[1])
                named = item[0], key, created
            is_in_gap = bool(self.gaps) and self.gaps[-1].before is None
            if named is None:
                self.gaps += [] if is_in_gap else [_Gap(last_row)]
                continue
            last_row, key, created = named
            self.created[key] = created
            if is_in_gap:
                self.gaps[-1].before = last_row
            if isinstance(item, Loss):
                self.lost[last_row] = key
            self.newest[key] = last_row
        self.revision = main_of(last_row)

    def _name_of(self, loss: Loss) -> tuple[bytes, bytes, int] | None:
        """Return a damaged row's row key, user's key and `create_revision`, if they are credible.

        A put holds both of its revisions right after its key. The damage is elsewhere if they
        agree with the row key, and with that key's history.
        """
        if loss.row is None:
            return None
        row, stored = loss.row
        with suppress(CorruptionError, DecodeError, IndexError):
            check_row(row)
            if loss.is_exact:  # one flipped bit was undone, so the row matches its checksum
                return row, *summary_of(stored)[:2]
            # A KeyValue begins with key, create_revision and mod_revision, each after a tag byte.
            size, start = read_varint(stored, 1)
            key, revision = stored[start : start + size], main_of(row)
            created, mod_at = read_varint(stored, start + size + 1)
            expected = self.created.get(key) or (revision if revision > self.compacted else created)
            if created == expected and stored.startswith(mod_field(revision), mod_at):
                return row, key, created
        return None

    def add_saved_index(self, path: Path, stamp: bytes) -> None:
        """Find the keys whose newest row, when the index was saved, is in a gap."""
        size = saved_index.MARK_BYTES
        marks = {stamp[at : at + size] for at in range(0, len(stamp), size)}
        # The member's compaction rule is unknown here, and the file loads only with that.
        for keeps_tombstone in (True, False) if self.gaps else ():
            with suppress(saved_index.UnfitIndexError):
                saved = saved_index.read_saved(path, marks, keeps_tombstone=keeps_tombstone)
                for key, record in saved.index.items():
                    row = record[:PUT_ROW_BYTES] + (b"" if is_alive(record) else TOMBSTONE_MARK)
                    if row > self.newest.get(key, b"") and any(gap.has(row) for gap in self.gaps):
                        self.lost[row], self.newest[key] = key, row
                self.saved_revision = saved.head.revision
                self.revision = max(self.revision, self.saved_revision)

    def describe_losses(self) -> Iterator[str]:
        for row, key in sorted(self.lost.items()):
            if self.newest[key] != row:
                yield f"the old revision {main_of(row)} of the key {_quoted(key)}"
            elif is_tombstone(row):
                yield f"revision {main_of(row)}, which deleted {_quoted(key)}; it stays deleted"
            else:
                yield f"the key {_quoted(key)}, whose newest revision {main_of(row)} is damaged"
        for gap in self.gaps:
            first = main_of(gap.after) + 1
            if gap.before is None:
                text, last = f"the revisions from {first} on", None
            else:
                last = main_of(gap.before) - gap.before.startswith(first_row(main_of(gap.before)))
                text = f"revisions {min(first, last)} to {last}"
            if last is not None and last <= self.saved_revision:
                yield f"{text}; each key that is lost with them is named above"
            elif (last is not None and last <= self.compacted) or not gap.after:
                yield f"{text}, of unknown keys; those that no later revision has put are missing"
            else:
                yield (
                    f"{text}, of unknown keys. Keys may be missing, and any key whose mod_revision"
                    f" is below {first} may have an older value, or may have been deleted"
                )

    def live(self, leases: dict[bytes, bytes] | None, losses: list[str]) -> Iterator[Row]:
        """Yield the newest row of each live key. `leases` is None if no lease is lost."""
        for item in self.salvage.rows(KEY.name, names_losses=False):
            if isinstance(item, Loss) or is_tombstone(item[0]):
                continue
            key, _, _, lease = summary_of(item[1])
            if self.newest[key] != item[0]:
                continue
            if lease and leases is not None and buckets.lease_key(lease) not in leases:
                losses.append(f"the key {_quoted(key)}, which would never expire without its lease")
            else:
                yield item
