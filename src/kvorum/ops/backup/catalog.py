"""What a store holds: full backups, each with the changes that came behind it.

    000042-20261217T134500Z-3fa9/full.db.zst.age
    000042-20261217T134500Z-3fa9/manifest.json       written last: with it, the backup exists
    000042-20261217T134500Z-3fa9/<first>-<last>-<from ms>-<to ms>-<sha256>.changes.zst.age

The number in front orders them, not the time: a clock can be set back. The name of a piece of
changes says all there is to know of it, so one listing shows everything.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Iterable
from dataclasses import asdict, dataclass, fields, replace
from datetime import UTC, datetime
from typing import Any, Final

from kvorum.errors import CorruptionError
from kvorum.ops.backup.failing import failures_told
from kvorum.ops.backup.store import Store
from kvorum.ops.outcome import Say

MANIFEST: Final = "manifest.json"
MANIFEST_BYTES_MAX: Final = 1 << 16
SHA_DIGITS: Final = 32
"""Of a SHA-256 in the name of a piece."""

_FOLDER = re.compile(r"(\d{6,})-(\d{8}T\d{6}Z)-[0-9a-f]{4}")
_PIECE = re.compile(r"(\d+)-(\d+)-(\d+)-(\d+)-([0-9a-f]{32})\.changes\.zst(?:\.age)?")


@dataclass(frozen=True, slots=True, kw_only=True)
class Piece:
    """Changes of a range of revisions, one file."""

    name: str
    first: int
    """Changes from this revision on are here; it may itself have none."""
    last: int
    begin_ms: int
    end_ms: int
    sha256: str
    """The first digits, of the file as it is stored."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """A full backup, and the pieces behind it."""

    folder: str
    file: str
    """Name of the full backup in `folder`."""
    cluster_id: str
    member: str
    """Who gave it."""
    revision: int
    compact_revision: int
    """Older revisions are not in it; -1: all are."""
    time_ms: int
    """When the member began to send it."""
    size_bytes: int
    """As it is stored."""
    sha256: str
    """Of the file as it is stored."""
    hash_kv: int
    """What the member told and the copy had."""
    pieces: tuple[Piece, ...] = ()

    @property
    def newest(self) -> int:
        """The last revision that it can be restored to."""
        return self.pieces[-1].last if self.pieces else self.revision

    @property
    def newest_ms(self) -> int:
        """When that was seen."""
        return self.pieces[-1].end_ms if self.pieces else self.time_ms

    def manifest(self) -> bytes:
        document = {name: value for name, value in asdict(self).items() if name != "pieces"}
        return json.dumps(document | {"time": iso(self.time_ms)}, indent=1).encode() + b"\n"


def iso(unix_ms: int) -> str:
    """A moment for people: UTC, to the second."""
    return f"{datetime.fromtimestamp(unix_ms / 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"


def number_of(folder: str) -> int:
    """The place of a backup in the order in which they were begun; 0: this is none of ours."""
    found = _FOLDER.fullmatch(folder)
    return int(found[1]) if found else 0


def time_of(folder: str) -> datetime:
    found = _FOLDER.fullmatch(folder)
    assert found
    return datetime.strptime(found[2], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)


def new_folder(names: Iterable[str], unix_ms: int) -> str:
    """A name for the next backup in a store that has `names`."""
    last = max((number_of(name.partition("/")[0]) for name in names), default=0)
    moment = datetime.fromtimestamp(unix_ms / 1000, UTC)
    return f"{last + 1:06d}-{moment:%Y%m%dT%H%M%SZ}-{secrets.token_hex(2)}"


def piece_name(
    folder: str, first: int, last: int, begin_ms: int, end_ms: int, sha256: str, suffix: str
) -> str:
    sha = sha256[:SHA_DIGITS]
    return f"{folder}/{first:016d}-{last:016d}-{begin_ms}-{end_ms}-{sha}.changes{suffix}"


def folders_of(names: Iterable[str]) -> dict[str, list[str]]:
    """The names below each backup's folder, oldest first."""
    found: dict[str, list[str]] = {}
    for name in names:
        folder, _, file = name.partition("/")
        if file and number_of(folder):
            found.setdefault(folder, []).append(file)
    return dict(sorted(found.items(), key=lambda one: (number_of(one[0]), one[0])))


def read_catalog(store: Store, say: Say) -> list[Backup]:
    """The whole backups of a store, oldest first. One with a damaged manifest is told and left out.

    Raises:
        StoreError: it cannot be read.
    """
    found = []
    for folder, files in folders_of(store.names()).items():
        if MANIFEST in files:
            try:
                found.append(_read_backup(store, folder, files))
            except CorruptionError as error:
                say(f"left out: {error}")
    return found


def _read_backup(store: Store, folder: str, files: list[str]) -> Backup:
    name = f"{folder}/{MANIFEST}"
    with failures_told(store.url), store.open(name) as file:
        content = file.read(MANIFEST_BYTES_MAX)
    wanted = {one.name for one in fields(Backup)} - {"pieces"}
    try:
        document: dict[str, Any] = json.loads(content)
        backup = Backup(**{key: document[key] for key in wanted})
    except (ValueError, KeyError, TypeError):
        raise CorruptionError(
            f"{store.url}/{name}",
            None,
            "it is no manifest",
            "take that folder from the second store",
        ) from None
    return replace(backup, pieces=_in_order(backup, files))


def _in_order(backup: Backup, files: list[str]) -> tuple[Piece, ...]:
    """The pieces that follow each other without a gap.

    Two can overlap: the first was stored, and its answer did not come.
    """
    found = []
    for name in files:
        if read := _PIECE.fullmatch(name):
            first, last, begin_ms, end_ms = map(int, read.groups()[:4])
            piece = Piece(
                name=name, first=first, last=last, begin_ms=begin_ms, end_ms=end_ms, sha256=read[5]
            )
            found.append(piece)
    pieces: list[Piece] = []
    reached = backup.revision
    for piece in sorted(found, key=lambda one: (one.first, one.last)):
        if piece.first <= reached + 1 and piece.last > reached:
            pieces.append(piece)
            reached = piece.last
    return tuple(pieces)
