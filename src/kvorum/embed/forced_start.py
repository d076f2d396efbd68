"""Refuses a `--force-new-cluster` that is left over from the previous start.

The flag acts on every start, so a restart would remove the members that were added since, and lose
the writes that they have acknowledged meanwhile. A forced start therefore leaves a marker, and the
next one asks the stored members whether they run. Ignoring the flag instead would be unsafe: the
directory may be a copy, which must not join the cluster with the original's member ID.

A member that is down cannot be told from one that is lost, so it is still removed, as in a second
disaster. `kvorum doctor` reports the flag before that can happen.
"""

import asyncio
from contextlib import closing
from dataclasses import replace
from typing import Final

from kvorum.cluster.ids import hex_id
from kvorum.cluster.member import Member
from kvorum.config.config import Config
from kvorum.embed.bootstrap import PEER_QUERY_TIMEOUT_S
from kvorum.embed.network import peer_requests
from kvorum.embed.tls import Security
from kvorum.errors import ConfigError
from kvorum.files.durable import replace_file
from kvorum.files.presence import path_exists
from kvorum.logs.logger import Logger
from kvorum.peer.api_client import HttpPeerApiClient
from kvorum.server.bootstrap import InitialState, open_member
from kvorum.server.interfaces.peers import PeerError
from kvorum.wal import exists

MARKER: Final = "forced"
"""A file in `member/`, which exists if the last start was forced."""


async def check_forced_start(
    config: Config, security: Security, initial_state: InitialState, log: Logger
) -> None:
    """Raise ConfigError if this start and the previous one are forced, and another member runs."""
    is_repeated = config.force_new_cluster and path_exists(config.member_path / MARKER)
    if not (is_repeated and exists(config.wal_path)):
        return
    unforced = replace(config, force_new_cluster=False)
    with closing(open_member(unforced, initial_state, log)) as opened:
        cluster_id = opened.cluster.id
        others = [member for member in opened.cluster.members() if member.id != opened.member_id]
    with closing(peer_requests(config, security)) as queries:
        answers = await asyncio.gather(*(_is_running(one, cluster_id, queries) for one in others))
    if running := [one for one, is_running in zip(others, answers, strict=True) if is_running]:
        names = ", ".join(member.name or hex_id(member.id) for member in running)
        raise ConfigError(
            f"--force-new-cluster was set at the previous start too, and would remove running "
            f"members: {names}. Remove the setting to rejoin them. If the cluster has lost its "
            "quorum for good, stop them instead"
        )


def record_start(config: Config) -> None:
    """Record whether this start is forced. Call it before any member can be added."""
    marker = config.member_path / MARKER
    if not config.force_new_cluster:
        marker.unlink(missing_ok=True)
    elif not path_exists(marker):
        replace_file(marker, b"", mode=0o600)


async def _is_running(member: Member, cluster_id: int, queries: HttpPeerApiClient) -> bool:
    """Return whether `member` answers with a member list of this cluster, and not of another."""
    try:
        async with asyncio.timeout(PEER_QUERY_TIMEOUT_S):
            return (await queries.members(member.peer_urls))[0] == cluster_id
    except PeerError, TimeoutError:
        return False
