"""The file that holds the invalidations of JWTs (`auth.logouts`), beside the database.

It is a JSON object with the oldest valid token revision of each user. A key is the SHA-256 of the
user's name in hex, or empty for everyone. Revisions only grow, so any two records can be merged.
"""

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from kvorum.errors import CorruptionError, DecodeError
from kvorum.files.durable import fsync_directory
from kvorum.storage.new_database import open_private

NAME: Final = "db.logouts"
EVERYONE: Final = ""


def merged(one: dict[str, int], other: dict[str, int]) -> dict[str, int]:
    """Return what either record invalidates, without the users that `EVERYONE` covers."""
    both = {key: max(one.get(key, 0), other.get(key, 0)) for key in one | other}
    floor = both.get(EVERYONE, 0)
    return {key: revision for key, revision in both.items() if revision > floor or key == EVERYONE}


def check_logouts(value: object) -> dict[str, int]:
    """Return a record that was parsed from JSON. Raises DecodeError."""
    if not isinstance(value, dict) or not all(isinstance(one, int) for one in value.values()):
        raise DecodeError("the invalidated JWTs are not an object of revisions")
    return value


def read_logouts(path: Path) -> dict[str, int]:
    """Return the file's record, which is empty without a file. Raises CorruptionError."""
    try:
        return check_logouts(json.loads(path.read_bytes()))
    except FileNotFoundError:
        return {}
    except (ValueError, DecodeError) as error:
        raise CorruptionError(
            path, None, str(error), "copy this file from another member, or replace this member"
        ) from error


def write_logouts(
    path: Path, logouts: dict[str, int], set_owner: Callable[[Path], None] | None = None
) -> None:
    """Replace the file atomically and durably. The caller holds the database's lock."""
    beside = path.with_name("db.tmp.logouts")  # any member deletes such a leftover at its start
    with open(beside, "wb", opener=open_private) as file:
        file.write(json.dumps(logouts).encode())
        file.flush()
        os.fsync(file.fileno())
    if set_owner is not None:
        set_owner(beside)
    os.replace(beside, path)
    fsync_directory(path.parent)
