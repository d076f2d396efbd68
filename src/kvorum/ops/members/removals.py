"""A per-user record of removed members, by cluster.

A cluster does not report its former members. Without this record, a repeated command could not
distinguish a member that it has already removed from a mistyped name.
"""

import json
from contextlib import suppress
from pathlib import Path

from kvorum.files.durable import replace_file
from kvorum.ops.maintenance.journal import state_dir
from kvorum.ops.status.cluster_status import ClusterView, MemberView

_UNFINISHED = ".unfinished"


def record_removal(view: ClusterView, member: MemberView) -> None:
    """Record a member before it is removed. Without a writable home, nothing is recorded."""
    identifiers = [f"{member.id:x}", f"{member.id:016x}", member.name]
    identifiers += [*member.peer_urls, *member.client_urls]
    with suppress(OSError, RuntimeError):
        for suffix in (_UNFINISHED, ".json"):
            path = _state_dir(view) / f"{member.id:x}{suffix}"
            replace_file(path, json.dumps(identifiers).encode())


def finish_removals(view: ClusterView) -> None:
    """Record that a membership change has succeeded."""
    with suppress(OSError, RuntimeError):
        for path in _state_dir(view).glob(f"*{_UNFINISHED}"):
            path.unlink()


def was_removed(view: ClusterView, word: str, *, unfinished: bool = False) -> bool:
    """Return whether `word` is the name, ID or URL of a recorded member that has been removed.

    With `unfinished`, only if no membership change has succeeded since.
    """
    with suppress(OSError, RuntimeError, ValueError, TypeError):
        return any(
            view.member(int(path.stem, 16)) is None and word in json.loads(path.read_bytes())
            for path in _state_dir(view).glob(f"*{_UNFINISHED}" if unfinished else "*.json")
        )
    return False


def _state_dir(view: ClusterView) -> Path:
    return state_dir(f"removed-members/{view.id:x}")
