"""The journal of a rolling restart, from which a later run resumes or rolls back.

It is written before each restart and deleted when the last member is verified. It holds members'
environment variables, so only its owner can read it.
"""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Collection
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final, Self

from kvorum.durable import replace_file
from kvorum.ops.baseline import Baseline
from kvorum.ops.errors import RefusedError
from kvorum.ops.state import state_dir
from kvorum.ops.upgrade.target import Target
from kvorum.proto.versions import Version, parse_version

FORMAT: Final = 1
_PREFIX: Final = "kvorum-journal-"


@dataclass(kw_only=True)
class Entry:
    """A member that has been restarted, or is about to be."""

    id: int
    label: str
    endpoint: str
    old: Target
    new: Target
    swap: dict[str, Any]
    """The `record` of its `BinarySwap`."""
    is_restarting: bool = True
    """The restart has been neither verified nor given up."""


@dataclass
class Journal:
    """The journal of one cluster. Use it as a context manager, which releases its lock."""

    path: Path
    baseline: Baseline | None = None
    endpoints: list[str] = field(default_factory=list)
    entries: dict[int, Entry] = field(default_factory=dict)
    backup: dict[str, Any] = field(default_factory=dict)
    """The snapshot that the run has saved."""
    has_lost_data: bool = False
    """A verification has found that, and none has refuted it."""
    _lock: int | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._lock is not None:
            os.close(self._lock)

    def lock(self) -> None:
        """Raise RefusedError if another run has the journal: it might stop a second member."""
        if self._lock is not None:
            return
        self._lock = os.open(self.path.with_suffix(".lock"), os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            reason = f"another run is restarting this cluster's members (journal {self.path})"
            raise RefusedError(reason, "wait for it, or interrupt it") from None

    def save(self) -> None:
        assert self.baseline is not None
        self.lock()
        document = {
            "format": FORMAT,
            "baseline": asdict(self.baseline) | {"member_ids": sorted(self.baseline.member_ids)},
            "endpoints": self.endpoints,
            "backup": self.backup,
            "has_lost_data": self.has_lost_data,
            "members": [
                vars(entry) | {"old": _target_json(entry.old), "new": _target_json(entry.new)}
                for entry in self.entries.values()
            ],
        }
        replace_file(self.path, json.dumps(document, indent=1).encode(), mode=0o600)

    @property
    def upgrade_version(self) -> Version | None:
        """The newer version of an unfinished upgrade, or of its rollback."""
        upgraded = (entry for entry in self.entries.values() if not entry.new.implementation)
        return max((max(one.old.version, one.new.version) for one in upgraded), default=None)

    def delete(self) -> None:
        self.path.unlink(missing_ok=True)
        self.path.with_suffix(".lock").unlink(missing_ok=True)


def open_journal(cluster_id: int, endpoints: Collection[str], fallback: Path) -> Journal:
    """Return a cluster's journal, or an empty one. It creates no file.

    A journal also matches by endpoint: the cluster may be down, or back with another ID.

    Args:
        cluster_id: 0 if the cluster is unreachable.
        endpoints: the client's.
        fallback: the directory to use if the user has no writable home.

    Raises:
        RefusedError: the journal is unreadable, or another user's.
    """
    directory = fallback
    with suppress(OSError, RuntimeError):
        if os.access(own := state_dir("journals"), os.W_OK):
            directory = own
    path = directory / f"{_PREFIX}{cluster_id:x}.json"
    if path.exists():
        return _read(path)
    for other in sorted(directory.glob(f"{_PREFIX}*.json")):
        with suppress(RefusedError):  # it is not known to be this cluster's
            journal = _read(other)
            if journal.entries and {*journal.endpoints} & {*endpoints}:
                return journal
    return Journal(path)


def _read(path: Path) -> Journal:
    try:
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():  # it names programs to run
                raise ValueError("it belongs to another user")
            document = json.load(file)
        if document["format"] != FORMAT:
            raise ValueError("a later release has written it")
        baseline = document["baseline"]
        entries = (
            Entry(**(entry | {"old": _target(entry["old"]), "new": _target(entry["new"])}))
            for entry in document["members"]
        )
        return Journal(
            path,
            Baseline(**(baseline | {"member_ids": frozenset(baseline["member_ids"])})),
            document["endpoints"],
            {entry.id: entry for entry in entries},
            document["backup"],
            document.get("has_lost_data", False),
        )
    except (OSError, ValueError, LookupError, TypeError) as error:
        reason = f"the journal {path} of an interrupted run cannot be read: {error}"
        raise RefusedError(reason, "check the cluster with `kvorum doctor`; delete it") from None


def _target_json(target: Target) -> dict[str, str]:
    return {"version": target.version.short, "implementation": target.implementation}


def _target(document: dict[str, str]) -> Target:
    return Target(parse_version(document["version"]).cluster, document["implementation"])
