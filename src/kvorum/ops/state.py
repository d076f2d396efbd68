"""The per-user directory in which commands keep what a later run needs."""

from __future__ import annotations

import os
from pathlib import Path


def state_dir(name: str) -> Path:
    """Create and return a private directory. Raises OSError, or RuntimeError without a home."""
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    path = Path(state) / "kvorum" / name
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    return path
