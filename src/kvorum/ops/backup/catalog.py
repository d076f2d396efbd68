"""The layout of a backup store: a folder for each full backup, with its incremental segments.

    000042-20261217T134500Z-3fa9/
        full.db.zst.age
        manifest.json                 written after the snapshot: with it, the backup exists
        <first>-<last>-<from ms>-<to ms>-<sha256>-<predecessor's sha256>-<witness>.changes.zst.age
        refuted-after-<revision>      later segments did not match the cluster

The leading number orders backups, because a clock can be set back. A segment's name holds all its
metadata, so one listing shows a whole chain. Format 1 has no `format` field, no lineages and no
predecessors. Readers ignore manifest fields and files that they do not know.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Iterable, Sequence
from dataclasses import MISSING, asdict, dataclass, field, fields, replace
from datetime import UTC, datetime, timedelta
from typing import Final

from kvorum.ops.backup.errors import MANIFEST, StoreError, failures_told
from kvorum.ops.backup.store import Store

FORMAT: Final = 2
MANIFEST_BYTES_MAX: Final = 1 << 16
SHA_DIGITS, PREDECESSOR_DIGITS = 32, 12
"""Of the SHA-256 sums in a segment's name."""
REFUTED: Final = "refuted-after-"
"""Implementations."""

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_TIME_MS_MAX: Final = 10**14
_FOLDER = re.compile(r"(\d{6,})-(\d{8}T\d{6}Z)-[0-9a-f]{4}")
_FULL = re.compile(r"full\.db\.zst(\.age)?")
_SEGMENT = re.compile(
    r"(\d+)-(\d+)-(\d{1,14})-(\d{1,14})-([0-9a-f]{32})"
    r"(?:-([0-9a-f]{12})-([0-9a-f]{4}))?\.changes\.zst(?:\.age)?"
)
_ROW = re.compile(r"[0-9a-f]{34}")
_REFUTED = re.compile(rf"{REFUTED}(\d+)")
_JSON_TYPES: Final = {"int": int, "str": str, "dict[str, int]": dict, "list[int]": list}


@dataclass(frozen=True, slots=True, kw_only=True)
class Segment:
    """One file with every revision from `first` to `last`."""

    name: str
    first: int
    last: int
    begin_ms: int
    end_ms: int
    """When the service received the first and the last of them."""
    sha256: str
    """The first digits, of the file as it is stored."""
    predecessor: str = ""
    """The same of the previous segment, or of the full backup."""
    witness: int = 0
    """Of the first row of revision `last`; see `lineage.witness_of`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """A full backup and its chain of segments."""

    folder: str
    file: str
    cluster_id: str
    member: str
    """The source."""
    revision: int
    compact_revision: int
    """Older revisions are not in it; -1: all are."""
    time_ms: int
    """When the member began to send it."""
    size_bytes: int
    sha256: str
    """Size and checksum of the file as it is stored."""
    hash_kv: int
    """What the member reported and the snapshot had."""
    format: int = 1
    lineage: str = ""
    """Identifies one history of one cluster; see `lineage`."""
    server_version: str = ""
    implementation: str = ""
    """Of the source: `KVORUM` or `STOCK`."""
    member_count: int = 0
    initial_cluster: str = ""
    """The voting members, as `--initial-cluster` takes them."""
    cross_checked_with: str = ""
    """Another member that had the same hash."""
    raft_offset: int = 0
    """See `Position`."""
    witnesses: dict[str, int] = field(default_factory=dict)
    """See `lineage.witnesses_of`."""
    gap: list[int] = field(default_factory=list)
    """First and last revision that neither it nor the lineage's earlier backups had."""
    segments: tuple[Segment, ...] = ()
    stranded: tuple[Segment, ...] = ()
    """Segments that the chain does not reach."""

    @property
    def oldest(self) -> int:
        """The first revision that it can be restored to."""
        return max(self.compact_revision, 1)

    @property
    def newest(self) -> int:
        """The last revision that it can be restored to."""
        return self.segments[-1].last if self.segments else self.revision

    @property
    def newest_ms(self) -> int:
        """The last time that it can be restored to."""
        return max(self.time_ms, self.segments[-1].end_ms if self.segments else 0)

    def ending_before(self, segment: Segment) -> Backup:
        """Return the backup as it is when `segment` cannot be used."""
        at = self.segments.index(segment)
        stranded = (*self.segments[at:], *self.stranded)
        return replace(self, segments=self.segments[:at], stranded=stranded)

    def manifest(self) -> bytes:
        document = asdict(replace(self, segments=(), stranded=())) | {"time": iso(self.time_ms)}
        del document["segments"], document["stranded"]
        return json.dumps(document, indent=1).encode() + b"\n"


@dataclass(frozen=True, slots=True)
class Unusable:
    """A backup that nothing can be restored from."""

    folder: str
    reason: str
    newest_ms: int = 0
    """When its last segment ends; 0: it has none, or that is unknown."""
    is_unreadable: bool = False
    """The store did not give its manifest, which may be sound."""


@dataclass(frozen=True, slots=True)
class Catalog:
    """What a store holds, oldest first."""

    backups: Sequence[Backup]
    unusable: Sequence[Unusable] = ()


def iso(unix_ms: int) -> str:
    """Format a time so that `--to-time` reads exactly that time back."""
    moment = EPOCH + timedelta(milliseconds=unix_ms)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def number_of(folder: str) -> int:
    """The place of a backup in the order in which they were begun; 0: this is none of ours."""
    found = _FOLDER.fullmatch(folder)
    return int(found[1]) if found else 0


def time_of(folder: str) -> datetime:
    """The time in a backup's name; the epoch if that is no date."""
    try:
        return datetime.strptime(folder.split("-")[1], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
    except ValueError:
        return EPOCH


def new_folder(names: Iterable[str], unix_ms: int) -> str:
    """A name for the next backup in a store that has `names`."""
    last = max((number_of(name.partition("/")[0]) for name in names), default=0)
    moment = datetime.fromtimestamp(unix_ms / 1000, UTC)
    return f"{last + 1:06d}-{moment:%Y%m%dT%H%M%SZ}-{secrets.token_hex(2)}"


def segment_name(segment: Segment, suffix: str) -> str:
    return (
        f"{segment.first:016d}-{segment.last:016d}-{segment.begin_ms}-{segment.end_ms}"
        f"-{segment.sha256}-{segment.predecessor}-{segment.witness:04x}.changes{suffix}"
    )


def segments_of(files: Iterable[str]) -> list[Segment]:
    """The segments among the files of a folder, by revision."""
    found = [
        Segment(
            name=name,
            first=int(read[1]),
            last=int(read[2]),
            begin_ms=int(read[3]),
            end_ms=int(read[4]),
            sha256=read[5],
            predecessor=read[6] or "",
            witness=int(read[7] or "0", 16),
        )
        for name in files
        if (read := _SEGMENT.fullmatch(name))
    ]
    return sorted(found, key=lambda one: (one.first, one.last))


def folders_of(names: Iterable[str]) -> dict[str, list[str]]:
    """The names below each backup's folder, oldest first."""
    found: dict[str, list[str]] = {}
    for name in names:
        folder, _, file = name.partition("/")
        if file and number_of(folder):
            found.setdefault(folder, []).append(file)
    return dict(sorted(found.items(), key=lambda one: (number_of(one[0]), one[0])))


def read_catalog(store: Store, names: Iterable[str] | None = None) -> Catalog:
    """Read the manifests of a store, or of the folders in `names`.

    Raises:
        StoreError: the store cannot be listed.
    """
    backups: list[Backup] = []
    unusable = []
    for folder, files in folders_of(store.names() if names is None else names).items():
        segments = segments_of(files)
        if MANIFEST not in files and not segments:
            continue  # it is being written, or its writer was killed
        try:
            backup = _with_chain(_read_manifest(store, folder, files), segments, files)
        except (StoreError, ValueError) as error:
            newest_ms = max((one.end_ms for one in segments), default=0)
            unusable.append(Unusable(folder, str(error), newest_ms, isinstance(error, StoreError)))
        else:
            backups.append(backup if backup.lineage else _with_lineage(backup, backups))
    return Catalog(backups, unusable)


def _read_manifest(store: Store, folder: str, files: Sequence[str]) -> Backup:
    """Raises ValueError, StoreError."""
    if MANIFEST not in files:
        raise ValueError(f"{MANIFEST} is missing")
    with failures_told(store.url), store.open(f"{folder}/{MANIFEST}") as file:
        content = file.read(MANIFEST_BYTES_MAX)
    try:
        document = dict(json.loads(content))
    except (ValueError, TypeError, RecursionError):
        raise ValueError(f"{MANIFEST} is damaged: it is no JSON object") from None
    if document.get("format", 1) not in range(1, FORMAT + 1):
        raise ValueError(f"it has format {document['format']!r}; upgrade Kvorum to read it")
    given = {}
    for one in fields(Backup):
        kind = _JSON_TYPES.get(str(one.type))
        is_required = one.default is MISSING and one.default_factory is MISSING
        if kind is not None and (is_required or one.name in document):
            if type(document.get(one.name)) is not kind:
                raise ValueError(f"{MANIFEST} is damaged: the field {one.name} is missing or wrong")
            given[one.name] = document[one.name]
    backup = replace(Backup(**given), folder=folder)
    if not (_FULL.fullmatch(backup.file) and 0 <= backup.time_ms < _TIME_MS_MAX and backup.sha256):
        raise ValueError(f"{MANIFEST} is damaged: its file, time or checksum is wrong")
    if not all(map(_ROW.fullmatch, backup.witnesses)):
        raise ValueError(f"{MANIFEST} is damaged: a witness is wrong")
    if backup.file not in files:
        raise ValueError(f"{backup.file} is missing")
    return backup


def _with_chain(backup: Backup, segments: Sequence[Segment], files: Sequence[str]) -> Backup:
    """Add the segments that follow each other. They may overlap, but not skip a revision."""
    limits = [int(found[1]) for name in files if (found := _REFUTED.fullmatch(name))]
    chain, rest = [], []
    reached, digest = backup.revision, backup.sha256
    for segment in segments:
        is_linked = backup.format == 1 or segment.predecessor == digest[:PREDECESSOR_DIGITS]
        is_refuted = bool(limits) and segment.last > min(limits)
        if is_linked and segment.first <= reached + 1 <= segment.last and not is_refuted:
            chain.append(segment)
            reached, digest = segment.last, segment.sha256
        else:
            rest.append(segment)
    stranded = tuple(one for one in rest if one.last > reached)
    return replace(backup, segments=tuple(chain), stranded=stranded)


def _with_lineage(backup: Backup, earlier: Sequence[Backup]) -> Backup:
    """Infer the lineage of a format 1 backup: it ends where the revision goes back."""
    before = [one for one in earlier if one.format == 1 and one.cluster_id == backup.cluster_id]
    if before:
        last = before[-1]
        reached = [one.last for one in last.segments if one.end_ms < backup.time_ms]
        if backup.revision >= max(last.revision, *reached, 0):
            return replace(backup, lineage=last.lineage)
    return replace(backup, lineage=f"v1-{number_of(backup.folder)}")
