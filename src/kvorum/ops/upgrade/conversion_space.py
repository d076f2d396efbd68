"""Whether a local member of 0.8.0 or older has the disk space to convert its database to bbolt."""

import shutil
from collections.abc import Iterator
from contextlib import suppress

from kvorum.datadir.conversion import space_needed
from kvorum.golang.text import format_size
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.errors import OperationError
from kvorum.ops.upgrade.preflight import PreflightFinding
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.ops.upgrade.restart_safety import Need
from kvorum.storage.lmdb import is_lmdb


def conversion_needs(view: ClusterView, member: MemberView) -> list[Need]:
    """Return the space that the member's next start needs; none if it is converted or remote.

    It is an estimate, because a running member's rows cannot be read.
    """
    with suppress(OperationError, OSError):  # the member is out of sight
        process = find_process(view.id, member.id)
        database = process and next(process.written("/snap/db"), None)
        if member.status and database and is_lmdb(database):
            size = space_needed(member.status.dbSizeInUse)
            return [Need(f"the conversion of {member.label}", database.parent, size)]
    return []


def check_conversion_space(view: ClusterView) -> Iterator[PreflightFinding]:
    """Yield a note for each member whose disk may be too full for its own conversion."""
    for member in view.members:
        for need in conversion_needs(view, member):
            with suppress(OSError):
                if (free := shutil.disk_usage(need.directory).free) < need.size_bytes:
                    problem = (
                        "its first start with this release converts its database, which needs"
                        f" about {format_size(need.size_bytes)} of disk space, and"
                        f" {format_size(free)} is free"
                    )
                    remedy = "Free some space first, or the member may not start"
                    yield PreflightFinding(member.label, problem, remedy, blocks=False)
