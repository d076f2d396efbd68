"""The members that commands of this user have removed, by cluster.

A cluster does not tell who has left it. Without this record, a command that is run again could not
tell a member that it has removed from a mistyped name.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

from kvorum.durable import replace_file
from kvorum.ops.cluster_status import ClusterView, MemberView


def record_removal(view: ClusterView, member: MemberView) -> None:
    """Record a member before it is removed. Without a writable home, nothing is recorded."""
    words = [f"{member.id:x}", f"{member.id:016x}", member.name]
    words += [*member.peer_urls, *member.client_urls]
    with suppress(OSError, RuntimeError):
        folder = _folder(view)
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(folder / f"{member.id:x}.json", json.dumps(words).encode())


def was_removed(view: ClusterView, word: str) -> bool:
    """Whether `word` is the name, id or URL of a recorded member that has left the cluster."""
    with suppress(OSError, RuntimeError, ValueError, TypeError):
        return any(
            view.member(int(path.stem, 16)) is None and word in json.loads(path.read_bytes())
            for path in _folder(view).glob("*.json")
        )
    return False


def _folder(view: ClusterView) -> Path:
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    return Path(state) / "kvorum" / "removed-members" / f"{view.id:x}"
