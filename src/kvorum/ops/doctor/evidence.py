"""Collects the inputs of doctor's checks from every member, with read-only requests."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from time import monotonic

from kvorum.client import Client, TlsOptions, describe
from kvorum.errors import KvorumError, WireError
from kvorum.ops.doctor.event_loop import check_event_loop
from kvorum.ops.doctor.findings import Finding
from kvorum.ops.doctor.member_tls import check_member_tls
from kvorum.ops.doctor.peer_access import check_peer_access
from kvorum.ops.doctor.peer_urls import check_peer_urls
from kvorum.ops.doctor.repairs import find_stopped_for_repair
from kvorum.ops.doctor.tokens import probe_token
from kvorum.ops.keys.busy import Busiest, find_busiest
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.status.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.ops.status.http_probes import HttpProbe, fetch, presented_certificate, probe_member
from kvorum.ops.status.member_reads import read_revision
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.ops.upgrade.settings import Setting, forcing_setting, settings_of
from kvorum.ops.verify.comparison import Comparison, compare_members
from kvorum.ops.verify.unpatched_members import Unpatched, exposed, find_leaking, find_unpatched

NOT_REQUESTED = "not requested"
PINGS_COUNT = 5
BUSY_LATE_S_MAX = 15.0


@dataclass(frozen=True, slots=True)
class Evidence:
    """The members' responses."""

    view: ClusterView
    probes: dict[int, HttpProbe]
    """By member ID, like `ping_s`."""
    ping_s: dict[int, float]
    """The median latency of a request that involves no other member."""
    read_s: float | None
    """The median latency of a linearizable read; None if it failed."""
    comparison: Comparison | None
    """None if it was not requested."""
    busiest: Busiest | str = NOT_REQUESTED
    """The hottest keys, or why they are unknown."""
    busy_s: float = 0.0
    """How long requests were sampled."""
    peer_certificates: dict[str, datetime | str] = field(default_factory=dict)
    """By https peer URL: when its certificate expires, or why that is unknown."""
    unpatched: list[Unpatched] = field(default_factory=list)
    accepts_token: dict[str, bool] = field(default_factory=dict)
    """By label; empty if the client has no token."""
    peer_urls: list[Finding] = field(default_factory=list)
    """Already judged, because what that check asks depends on the earlier answers."""
    forced: list[str] = field(default_factory=list)
    """The labels of the members that run with `force-new-cluster`."""
    peer_access: list[Finding] = field(default_factory=list)
    member_tls: list[Finding] = field(default_factory=list)
    event_loops: list[Finding] = field(default_factory=list)
    stopped_for_repair: set[int] = field(default_factory=set)
    """The IDs of the members that are unreachable because they take a peer's database."""


async def collect_evidence(
    client: Client, tls: TlsOptions | None, *, hashes: bool, hash_s_max: float, busy_s: float
) -> Evidence:
    """Query all members, and sample their requests for `busy_s`, unless that is 0.

    With `hashes`, also compare their data within `hash_s_max`. Each then reads its whole database.

    Raises:
        WireError: no endpoint is reachable.
    """
    collect = partial(_collect, client, tls, hashes=hashes, hash_s_max=hash_s_max, busy_s=busy_s)
    evidence = await collect()
    # A member's status reports damage only once a read has met it.
    if evidence.comparison and evidence.comparison.has_met_damage:
        return await collect()
    return evidence


async def _collect(
    client: Client, tls: TlsOptions | None, *, hashes: bool, hash_s_max: float, busy_s: float
) -> Evidence:
    view = await fetch_cluster_status(client)
    reached = [member for member in view.members if member.status is not None]
    verify = client.transport.options.verify_tls
    get = partial(fetch, verify=verify)
    # At once: a repair may end within seconds, and the member would then pass for lost.
    stopped_for_repair = await find_stopped_for_repair(view, partial(get, tls=tls))
    http_probes = await asyncio.gather(
        *(
            asyncio.to_thread(probe_member, member.endpoint, tls, verify=verify)
            for member in reached
        )
    )
    peer_urls = [
        url for member in reached for url in member.peer_urls if url.startswith("https://")
    ]
    peer_certs = await asyncio.gather(
        *(asyncio.to_thread(presented_certificate, url, tls, verify=verify) for url in peer_urls)
    )
    pings = [await _ping_s(client, member) for member in reached]
    probes = {member.id: probe for member, probe in zip(reached, http_probes, strict=True)}
    presented = dict(zip(peer_urls, peer_certs, strict=True))
    certificates = {
        url: cert if isinstance(cert, str) else cert.valid_until for url, cert in presented.items()
    }
    settings = {member.id: _settings(view, member, probes[member.id]) for member in reached}
    unpatched = [*await find_unpatched(client, view, probes), *find_leaking(view, probes)]
    loops = asyncio.gather(  # before the comparison, which is a load of our own
        *(
            check_event_loop(one.label, partial(get, one.endpoint, "/metrics", tls))
            for one in reached
            if "kvorum_server_compiled" in probes[one.id].values
        )
    )
    busiest = await _busiest(client, view, busy_s) if busy_s else NOT_REQUESTED
    event_loops = list(filter(None, await loops))
    return Evidence(
        view=view,
        probes=probes,
        ping_s={member.id: s for member, s in zip(reached, pings, strict=True) if s is not None},
        read_s=await _read_s(client, view.healthy[0]) if view.healthy else None,
        comparison=await compare_members(client, view, view.healthy, hash_s_max)
        if hashes
        else None,
        busiest=busiest,
        event_loops=event_loops,
        stopped_for_repair=stopped_for_repair,
        busy_s=busy_s,
        peer_certificates=certificates,
        unpatched=await exposed(client, view, unpatched),
        accepts_token=await probe_token(client, view) if view.leader_id else {},
        forced=[one.label for one in reached if _is_forced(probes[one.id], settings[one.id])],
        peer_urls=await check_peer_urls(view, probes, certificates, tls, verify=verify),
        peer_access=await check_peer_access(view, certificates, tls, verify=verify),
        member_tls=list(check_member_tls(reached, probes, settings, presented)),
    )


def _settings(view: ClusterView, member: MemberView, probe: HttpProbe) -> dict[str, Setting]:
    """Return its flags; its variables and file only if it is local. Kvorum has metrics too."""
    with suppress(KvorumError, OSError):
        if process := find_process(view.id, member.id):
            return settings_of(process.args(), process)
    return settings_of(probe.command_line)


def _is_forced(probe: HttpProbe, settings: dict[str, Setting]) -> bool:
    return bool(probe.values.get("kvorum_server_force_new_cluster") or forcing_setting(settings))


async def _busiest(client: Client, view: ClusterView, seconds: float) -> Busiest | str:
    if not view.has_quorum:
        return "there is no quorum"
    try:
        # A mixed cluster is sampled twice: by its Kvorum members, and then by a watch.
        async with asyncio.timeout(2 * seconds + BUSY_LATE_S_MAX):
            return await find_busiest(client, prefix=b"", seconds=seconds)
    except WireError as error:
        return describe(error)
    except TimeoutError, RefusedError:
        return "the members did not respond"


async def _ping_s(client: Client, member: MemberView) -> float | None:
    return await _median_s(partial(client.maintenance.status, member.endpoint))


async def _read_s(client: Client, member: MemberView) -> float | None:
    return await _median_s(partial(read_revision, client, member.endpoint))


async def _median_s(request: Callable[[], Awaitable[object]]) -> float | None:
    times = []
    try:
        for _ in range(PINGS_COUNT):
            begin = monotonic()
            await request()
            times.append(monotonic() - begin)
    except WireError:
        return None
    return sorted(times)[PINGS_COUNT // 2]
