"""The latest status of a cluster, shared by all who ask.

Only a question starts a poll, because reading the alarms is a Raft proposal.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from kvorum.client import Client, TlsOptions
from kvorum.errors import KvorumError
from kvorum.ops.doctor.activity import Activity
from kvorum.ops.status.cluster_status import (
    REFUSED_S,
    ClusterView,
    ConnectionRefusal,
    MemberView,
    fetch_cluster_status,
    fetch_status,
)
from kvorum.ops.status.http_probes import HttpProbe, probe_member
from kvorum.ops.status.implementation import KVORUM, STOCK, implementation_of
from kvorum.runtime.clock import since_boot_s, unix_ms

PAUSE_S = 1.5
"""An observation answers every question for this long."""
OLD_S = 3.5
"""Beyond this age, the poll that should have replaced it has met a member that does not respond."""


@dataclass(frozen=True, slots=True)
class Observation:
    """The result of one poll."""

    result: ClusterView | KvorumError
    endpoints_error: str = ""
    """Why no endpoint responds, if the members were asked at their own URLs."""
    time_s: float = field(default_factory=since_boot_s)

    @property
    def age_s(self) -> float:
        return since_boot_s() - self.time_s

    def require_view(self) -> ClusterView:
        if isinstance(self.result, KvorumError):
            raise self.result.with_traceback(None)
        return self.result


class Observer:
    """Polls one cluster. The metrics are read beside the polls, and never delay one.

    Attributes:
        last: the newest observation.
        contact: the newest one that has reached the cluster.
        details: by member ID, its latest probe, and `KVORUM`, `STOCK` or "".
    """

    def __init__(self, client: Client, tls: TlsOptions | None) -> None:
        self._client, self._tls = client, tls
        self.last: Observation | None = None
        self.contact: Observation | None = None
        self.details: dict[int, tuple[HttpProbe, str]] = {}
        self.activity = Activity()
        self._member_urls: list[str] = []
        self._polling: asyncio.Task[Observation] | None = None
        self._probing: asyncio.Task[None] | None = None

    async def latest(self, wait_s: float, age_s_max: float = PAUSE_S) -> Observation | None:
        """Return the newest observation. If it is too old, give a poll `wait_s` to replace it."""
        if self.last is None or self.last.age_s >= age_s_max:
            await asyncio.wait([self._start_poll()], timeout=wait_s)
        return self.last

    async def recent(self) -> Observation:
        """Return an observation that is not due for renewal, however long that takes."""
        if self.last and self.last.age_s < PAUSE_S:
            return self.last
        return await asyncio.shield(self._start_poll())

    async def fresh(self) -> Observation:
        """Return an observation that begins after this call, with the members' details."""
        if not self.details:  # a first poll starts the probes that supply them
            self._start_poll()
        if self._polling:
            await asyncio.wait([self._polling])
        if self._probing and not self.details:
            await asyncio.wait([self._probing])
        return await asyncio.shield(self._start_poll())

    async def aclose(self) -> None:
        if tasks := [task for task in (self._polling, self._probing) if task and task.cancel()]:
            await asyncio.wait(tasks)

    @asynccontextmanager
    async def reach(self) -> AsyncIterator[tuple[Client, str]]:
        """Yield the client and ""; if no endpoint responds, a client of the members, and why.

        From here, the members' own URLs may lead to another cluster with the same IDs. So that
        fallback client is not for showing or writing keys.
        """
        client = self._client
        fallback_urls = [url for url in self._member_urls if url not in client.endpoints]
        reasons = await _find_silence(client)
        if reasons and fallback_urls:
            errors = (
                f"the console's endpoint {url} does not respond: {reason}"
                for url, reason in reasons.items()
            )
            async with client.at(*fallback_urls) as fallback:
                yield fallback, "; ".join(sorted(errors))
            return
        if any(isinstance(reason, ConnectionRefusal) for reason in reasons.values()):
            # This raises now what a poll would raise after its timeout.
            await client.cluster.member_list(linearizable=False, timeout_s=REFUSED_S)
        yield client, ""

    def _start_poll(self) -> asyncio.Task[Observation]:
        if self._polling is None or self._polling.done():
            self._polling = asyncio.create_task(self._poll())
        return self._polling

    async def _poll(self) -> Observation:
        try:
            async with self.reach() as (client, endpoints_error):
                view = await fetch_cluster_status(client)
        except KvorumError as error:
            self.last = Observation(error)
            return self.last
        reached = [member for member in view.members if member.status]
        # Learn URLs only through the endpoints: the fallback may have reached another cluster.
        if not endpoints_error:
            self._member_urls = [member.endpoint for member in reached]
        if self._probing is None or self._probing.done():
            self._probing = asyncio.create_task(self._probe_all(reached))
        self.last = self.contact = Observation(view, endpoints_error)
        return self.last

    async def _probe_all(self, members: list[MemberView]) -> None:
        results = await asyncio.gather(*map(self._probe, members))
        self.details = {one.id: result for one, result in zip(members, results, strict=True)}
        probes = {member_id: probe for member_id, (probe, _) in self.details.items()}
        size = max((one.status.dbSize for one in members if one.status), default=None)
        self.activity.add(unix_ms() / 1000, probes, size)

    async def _probe(self, member: MemberView) -> tuple[HttpProbe, str]:
        verify = self._client.transport.options.verify_tls
        probe = await asyncio.to_thread(probe_member, member.endpoint, self._tls, verify=verify)
        if probe.metrics:
            return probe, KVORUM if "kvorum_server_compiled" in probe.values else STOCK
        return probe, await implementation_of(self._client, member.endpoint)


async def _find_silence(client: Client) -> dict[str, str]:
    """Return why each endpoint does not respond; nothing as soon as one does."""
    tasks = [asyncio.create_task(fetch_status(client, url)) for url in client.endpoints]
    reasons = {}
    try:
        for completed in asyncio.as_completed(tasks):
            url, response = await completed
            if not isinstance(response, str):  # a string is the reason of a failure
                return {}
            reasons[url] = response
    finally:
        for task in tasks:
            task.cancel()
    return reasons
