"""Whether a local member of 0.8.0 or older has the disk space to convert its database to bbolt."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import suppress

from kvorum.datadir.conversion import space_needed
from kvorum.golang.text import format_size
from kvorum.ops.cluster_status import ClusterView
from kvorum.ops.errors import OperationError
from kvorum.ops.upgrade.preflight import PreflightFinding
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.storage.lmdb import is_lmdb


def check_conversion_space(view: ClusterView) -> Iterator[PreflightFinding]:
    """Yield a note for each such member whose disk may be too full.

    It does not block, because the need is an estimate: a running member's rows cannot be read.
    """
    for member in view.members:
        with suppress(OperationError, OSError):  # the member is out of sight
            process = find_process(view.id, member.id)
            database = process and next(process.written("/snap/db"), None)
            if not (member.status and database and is_lmdb(database)):
                continue
            size = space_needed(member.status.dbSizeInUse)
            if (free := shutil.disk_usage(database.parent).free) < size:
                problem = (
                    "its first start with this release converts its database, which needs about"
                    f" {format_size(size)} of disk space, and {format_size(free)} is free"
                )
                remedy = "Free some space first, or the member may not start"
                yield PreflightFinding(member.label, problem, remedy, blocks=False)
