"""Leases: TTLs that delete their attached keys unless they are renewed.

`Lessor` holds all leases of a member.
"""

from kvorum.lease.lease import Lease, LeaseCheckpoint, min_ttl_s
from kvorum.lease.lessor import Lessor, LessorStatistics

__all__ = ["Lease", "LeaseCheckpoint", "Lessor", "LessorStatistics", "min_ttl_s"]
