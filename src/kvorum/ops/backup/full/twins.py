"""Keeps a *twin*, a copy of a cluster with the same ID, from taking over the original's store.

A cluster that has lost its disks contradicts the store too, but its predecessor fell silent before
its members started. Whatever is in doubt is backed up. `catalog.lineage` defines lineages.
"""

import asyncio

from kvorum.client import Client, TlsOptions
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.status.cluster_status import ClusterView
from kvorum.ops.status.http_probes import probe_member

START_ERROR_S = 1.0
"""A start time counts from the boot time, which the kernel truncates to seconds."""


class TwinError(RefusedError):
    """Another cluster with this ID has stored another history while this one was running."""

    def __init__(self, store_url: str, lineage: str) -> None:
        super().__init__(
            f"another cluster with the same ID backs up to {store_url}: it has written to lineage"
            f" {lineage} since this cluster's members started, and their data differs",
            "give a copy of a cluster a store of its own. If this cluster has replaced the other,"
            " stop the other's backups, and then restart one member of this one",
        )


async def fetch_start_ms(client: Client, tls: TlsOptions | None, view: ClusterView) -> int | None:
    """Return the time since which all voters have been running; None if one does not tell."""
    if not all(member.endpoint for member in view.voters):
        return None
    verify, starts_s = client.transport.options.verify_tls, []
    for member in view.voters:
        probe = await asyncio.to_thread(probe_member, member.endpoint, tls, verify=verify)
        if (start_s := probe.values.get("process_start_time_seconds")) is None:
            return None
        # The store's times may be of either clock, so take the later reading.
        starts_s.append(start_s + START_ERROR_S + max(0, -(probe.clock_ahead_s or 0)))
    return int(1000 * max(starts_s))
