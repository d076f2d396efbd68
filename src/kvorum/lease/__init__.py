"""Leases: TTLs that delete their attached keys unless they are renewed.

`Lessor` holds all leases of a member.
"""

from kvorum.lease.lessor import Lessor

__all__ = ["Lessor"]
