"""Asks every member of a cluster for what a judgement needs. Nothing is written."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from datetime import datetime
from time import monotonic

from kvorum.client import Client, TlsOptions, describe
from kvorum.errors import WireError
from kvorum.ops.cluster_status import ClusterView, MemberView, client_of, look
from kvorum.ops.consistency import Hashes, compare_members
from kvorum.ops.doctor.http_probes import Plain, ask_plainly, peer_certificate_until
from kvorum.ops.errors import RefusedError
from kvorum.ops.keys.busy import Busiest, find_busiest

PINGS_COUNT = 5
BUSY_LATE_S_MAX = 15.0


@dataclass(frozen=True, slots=True)
class Evidence:
    """What the members have said."""

    view: ClusterView
    plain: dict[int, Plain]
    """By member, as the next."""
    ping_s: dict[int, float]
    """The median time of a request that needs no other member."""
    read_s: float | None
    """Of a read that a majority has to confirm; None: there was no answer."""
    hashes: Hashes
    busiest: Busiest | str = "not asked for"
    """Or why that is not known."""
    busy_s: float = 0.0
    """For so long requests were counted."""
    peer_certificates: dict[str, datetime | str] = field(default_factory=dict)
    """By peer URL with TLS: when its certificate expires, or why that is not known."""


async def gather(
    client: Client, tls: TlsOptions | None, *, hashes: bool, hash_s_max: float, busy_s: float
) -> Evidence:
    """Ask all members.

    Args:
        client: of the cluster.
        tls: what the client has.
        hashes: compare checksums too: the members read their whole database for that.
        hash_s_max: how long that may take.
        busy_s: how long requests are counted; 0: not at all.

    Raises:
        WireError: no endpoint answers.
    """
    view = await look(client)
    reached = [one for one in view.members if one.status is not None]
    plain = await asyncio.gather(
        *(asyncio.to_thread(ask_plainly, one.endpoint, tls) for one in reached)
    )
    peer_urls = [url for one in reached for url in one.peer_urls if url.startswith("https://")]
    expiries = await asyncio.gather(
        *(asyncio.to_thread(peer_certificate_until, url, tls) for url in peer_urls)
    )
    pings = [await _ping_s(client, one) for one in reached]
    return Evidence(
        view=view,
        plain={one.id: told for one, told in zip(reached, plain, strict=True)},
        ping_s={one.id: s for one, s in zip(reached, pings, strict=True) if s is not None},
        read_s=await _read_s(client),
        hashes=await compare_members(client, reached, hash_s_max)
        if hashes
        else Hashes(problem="not asked for"),
        busiest=await _busiest(client, view, busy_s) if busy_s else "not asked for",
        busy_s=busy_s,
        peer_certificates=dict(zip(peer_urls, expiries, strict=True)),
    )


async def _busiest(client: Client, view: ClusterView, seconds: float) -> Busiest | str:
    if not view.has_quorum:
        return "there is no quorum"
    try:
        # A mixed cluster is counted twice: by its members of Kvorum, and then by a watch.
        async with asyncio.timeout(2 * seconds + BUSY_LATE_S_MAX):
            return await find_busiest(client, b"", seconds)
    except WireError as error:
        return describe(error)
    except (TimeoutError, RefusedError):
        return "the members did not answer"


async def _ping_s(client: Client, member: MemberView) -> float | None:
    times = []
    async with client_of(client, member) as alone:
        try:
            await alone.maintenance.status()  # it connects
            for _ in range(PINGS_COUNT):
                begin = monotonic()
                await alone.maintenance.status()
                times.append(monotonic() - begin)
        except WireError:
            return None
    return sorted(times)[PINGS_COUNT // 2]


async def _read_s(client: Client) -> float | None:
    times = []
    try:
        for _ in range(PINGS_COUNT):
            begin = monotonic()
            await client.kv.get(b"\0", count_only=True)
            times.append(monotonic() - begin)
    except WireError:
        return None
    return sorted(times)[PINGS_COUNT // 2]
