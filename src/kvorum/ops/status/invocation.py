"""What a command passes to an operation on a running cluster."""

import asyncio
from dataclasses import dataclass

from kvorum.client import Client, TlsOptions
from kvorum.ops.operation.checks import Checks
from kvorum.ops.status.cluster_status import MemberView, fetch_cluster_status
lazy from kvorum.ops.status.http_probes import HttpProbe, fetch, probe_member


@dataclass
class Invocation:
    """One run of a command, with its client."""

    client: Client
    tls: TlsOptions | None
    checks: Checks
    dry_run: bool = False
    user: str = ""

    def report_progress(self, text: str) -> None:
        self.checks.report_progress(text)

    async def require_one_cluster(self) -> None:
        """Raise RefusedError if the endpoints belong to several clusters."""
        if len(self.client.endpoints) > 1:
            (await fetch_cluster_status(self.client)).require_one_cluster()

    async def probe(self, member: MemberView) -> HttpProbe:
        """Read a reachable member's metrics and command line."""
        verify = self.client.transport.options.verify_tls
        return await asyncio.to_thread(probe_member, member.endpoint, self.tls, verify=verify)

    async def http_get(self, endpoint: str, path: str) -> bytes:
        """Return the body of an HTTP GET that any member may answer; empty on failure."""
        verify = self.client.transport.options.verify_tls
        return await asyncio.to_thread(fetch, endpoint, path, self.tls, verify=verify)
