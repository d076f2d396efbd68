"""The journal of a rolling operation: what a later run needs to verify or undo an unfinished step.

It holds key names and members' environment variables, so only its owner can read it.
"""

import fcntl
import json
import os
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from kvorum.files.durable import replace_file
from kvorum.golang.text import NS_PER_S, format_duration
from kvorum.ops.maintenance.target import Target
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.status.cluster_status import ClusterView
from kvorum.ops.verify.baseline import ClusterBaseline
from kvorum.ops.verify.key_digest import KeyDigest
from kvorum.proto.versions import parse_version
from kvorum.runtime.clock import unix_ms

FORMAT: Final = 2
"""Format 1 has no digest of the keys, and keeps the entries of verified restarts."""
RESTART_KIND: Final = ""
"""Upgrades and migrations share one journal, whose file name has no suffix."""
UNKNOWN_CLUSTER_ID: Final = 0
_PREFIX: Final = "kvorum-journal-"


@dataclass(kw_only=True)
class RestartEntry:
    """A member that is being restarted."""

    id: int
    label: str
    old: Target
    new: Target
    swap: dict[str, Any]
    """The `record` of its `BinarySwap`."""
    is_restarting: bool = True
    """False once it is being rolled back."""


@dataclass
class Journal:
    """The journal of one kind of operation on one cluster."""

    path: Path | None
    """None if there is no place for it."""
    cluster_id: int = 0
    endpoints: list[str] = field(default_factory=list)
    baseline: ClusterBaseline | None = None
    """The cluster's state before the step, to compare with afterwards; see `rolling`."""
    entries: list[RestartEntry] = field(default_factory=list)
    backup: str = ""
    """The path of the snapshot that the run has saved."""
    loss: str = ""
    """A description of the data loss that a verification has found; empty if none has."""
    others: list[Journal] = field(default_factory=list)
    """The cluster's journals of other operations that record a loss."""
    seen_revision: int = 0
    """The highest revision that the cluster has reported during the step."""
    begun_s: int = 0
    """The Unix time at which the step began."""

    @property
    def age(self) -> str:
        return format_duration(max(0, unix_ms() // 1000 - self.begun_s) * NS_PER_S)

    @property
    def snapshot(self) -> str:
        """What to restore if data is lost."""
        return f"{self.backup}, the snapshot from before the run" if self.backup else "a backup"

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Raise RefusedError if another run has the journal: it might stop a second member."""
        assert self.path is not None
        path = self.path.with_suffix(".lock")
        try:
            fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        except OSError as error:
            reason = f"the journal cannot be written to {path.parent}: {error.strerror}"
            raise RefusedError(reason, "set XDG_STATE_HOME to a writable directory") from None
        with open(fd, "rb"):
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                reason = f"another run is restarting this cluster's members (journal {self.path})"
                raise RefusedError(reason, "wait for that run to end, or interrupt it") from None
            try:
                yield
            finally:
                path.unlink(missing_ok=True)

    def record(
        self, view: ClusterView, baseline: ClusterBaseline | None, endpoints: Sequence[str]
    ) -> None:
        """Save the state before a step."""
        self.cluster_id, self.baseline = view.id, baseline
        self.begun_s = unix_ms() // 1000
        self.endpoints = [*dict.fromkeys([*endpoints, *view.client_urls])]
        self.save()

    def save(self) -> None:
        if self.path is None:
            return
        document = {
            "format": FORMAT,
            "cluster_id": self.cluster_id,
            "endpoints": self.endpoints,
            "baseline": self.baseline and asdict(self.baseline),
            "backup": {"path": self.backup},
            "loss": self.loss,
            "seen_revision": self.seen_revision,
            "begun_s": self.begun_s,
            "members": [
                vars(entry) | {"old": _target_json(entry.old), "new": _target_json(entry.new)}
                for entry in self.entries
            ],
        }
        replace_file(self.path, json.dumps(document, default=_plain).encode(), mode=0o600)

    def delete(self) -> None:
        self.baseline, self.entries, self.loss, self.seen_revision = None, [], "", 0
        if self.path is not None:
            self.path.unlink(missing_ok=True)


def state_dir(name: str) -> Path:
    """Create and return a per-user directory, in which a command keeps what a later run needs.

    Raises:
        OSError: it cannot be created.
        RuntimeError: the user has no home directory.
    """
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    path = Path(state) / "kvorum" / name
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    return path


def open_journal(
    kind: str, cluster_id: int, urls: Collection[str], fallback: Path | None = None
) -> Journal:
    """Return a cluster's journal, or an empty one. It creates no file.

    Args:
        kind: the operation, or `RESTART_KIND`.
        cluster_id: `UNKNOWN_CLUSTER_ID` if the cluster is unreachable.
        urls: a journal with any of these also counts as the cluster's, because a cluster that has
            lost its data may come back with another ID. Pass the URLs that the members advertise.
            Pass the client's endpoints only if the cluster is unreachable: an endpoint may be a
            forwarded port, which leads to another cluster each time.
        fallback: the directory to use if the user has no writable home.

    Raises:
        RefusedError: the journal is unreadable, or another user's.
    """
    directory = fallback
    with suppress(OSError, RuntimeError):
        if os.access(own := state_dir("journals"), os.W_OK):
            directory = own
    if directory is None:
        return Journal(path=None)
    path = directory / f"{_PREFIX}{cluster_id:x}{kind and f'-{kind}'}.json"
    journal, others = _read(path), []
    for other_path in sorted({*directory.glob(f"{_PREFIX}*.json")} - {path}):
        with suppress(RefusedError):  # it is not known to be this cluster's
            other = _read(other_path)
            if other.cluster_id == cluster_id or {*other.endpoints} & {*urls}:
                others.append(other)
    if not (kind or journal.entries):  # an unfinished restart may be under another cluster ID
        journal = next((other for other in others if other.entries), journal)
    journal.others = [other for other in others if other.loss and other is not journal]
    return journal


def _read(path: Path) -> Journal:
    try:
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():  # it names programs to run
                raise ValueError("the file belongs to another user")
            document = json.load(file)
        if document["format"] > FORMAT:
            raise ValueError("a later release of Kvorum has written it")
        baseline = document["baseline"] and _baseline(document["baseline"])
        return Journal(
            path,
            document.get("cluster_id") or baseline.cluster_id,
            document["endpoints"],
            baseline,
            [_entry(member) for member in document["members"]],
            document["backup"].get("path", ""),
            "in an earlier run" if document.get("has_lost_data") else document.get("loss", ""),
            seen_revision=int(document.get("seen_revision", 0)),
            begun_s=int(document.get("begun_s", path.stat().st_mtime)),
        )
    except FileNotFoundError:
        return Journal(path)
    except (OSError, ValueError, LookupError, TypeError, AttributeError) as error:
        reason = f"the journal {path} of an interrupted run cannot be read: {error}"
        raise RefusedError(
            reason, "check the cluster with `kvorum doctor`, and then delete the journal"
        ) from None


def _baseline(document: dict[str, Any]) -> ClusterBaseline:
    fields = {name: document[name] for name in document.keys() - {"method"}}
    if keys := document.get("keys"):
        blocks = tuple((bytes.fromhex(key), crc) for key, crc in keys["blocks"])
        fields["keys"] = KeyDigest(keys["block_keys"], blocks)
    fields["member_ids"] = frozenset(document["member_ids"])
    return ClusterBaseline(**fields)


def _entry(document: dict[str, Any]) -> RestartEntry:
    fields = {name: document[name] for name in ("id", "label", "swap", "is_restarting")}
    return RestartEntry(**fields, old=_target(document["old"]), new=_target(document["new"]))


def _plain(value: bytes | frozenset[int]) -> object:  # for the types that JSON lacks
    return value.hex() if isinstance(value, bytes) else sorted(value)


def _target_json(target: Target) -> dict[str, str]:
    return {"version": target.version.short, "implementation": target.implementation}


def _target(document: dict[str, str]) -> Target:
    return Target(parse_version(document["version"]).cluster, document["implementation"])
