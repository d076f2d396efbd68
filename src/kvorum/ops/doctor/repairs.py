"""Doctor's view of members that repair their databases, or have done so; see `embed.repair`."""

import asyncio
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from kvorum.ops.doctor.findings import Check, Finding, Findings, Severity
from kvorum.ops.members.plan import replace_command
from kvorum.ops.recovery.survivor import rescue_command
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.status.http_probes import HttpProbe, parse_metrics
from kvorum.runtime.clock import unix_ms

REPAIRING: Final = "kvorum_db_repairing"
PAUSE_S: Final = 24 * 3600
"""For this long after a repair, a member does not repair itself again."""
_LAST_REPAIR: Final = re.compile(r'kvorum_db_last_repair_timestamp_seconds\{path="(.*)"\}')


async def find_stopped_for_repair(view: ClusterView, get: Callable[[str, str], bytes]) -> set[int]:
    """Return the unreachable members that take a peer's database. They answer only HTTP."""

    def is_repairing(member: MemberView) -> bool:
        with suppress(ValueError):  # something else responds there
            texts = (get(url, "/metrics").decode() for url in member.client_urls)
            return any(parse_metrics(text).get(REPAIRING) for text in texts)
        return False

    silent = [one for one in view.members if one.status is None and one not in view.out_of_reach]
    answers = await asyncio.gather(*(asyncio.to_thread(is_repairing, one) for one in silent))
    return {member.id for member, answer in zip(silent, answers, strict=True) if answer}


def _last_repair(probe: HttpProbe) -> tuple[str, float]:
    """Return the database's path and the Unix time of its last repair, or 0."""
    for name, unix_s in probe.values.items():
        if match := _LAST_REPAIR.fullmatch(name):
            return match[1], unix_s
    return "", 0


def _is_recent(unix_s: float) -> bool:
    return unix_ms() / 1000 - unix_s < PAUSE_S


def past_repair(member: MemberView, probe: HttpProbe) -> Findings:
    """Report an earlier repair, because the disk that caused it may still be bad."""
    path, unix_s = _last_repair(probe)
    if unix_s:
        time = f"{datetime.fromtimestamp(unix_s, UTC):%FT%TZ}"
        text = f"{member.label} replaced its damaged database {path} with a peer's at {time}"
        fix = "Check the disk that holds this file, with its SMART data and the kernel's log."
        severity = Severity.WARNING if _is_recent(unix_s) else Severity.NOTE
        yield Finding(severity, Check.REPAIR, member.label, time, text, fix)


def damage_fix(
    view: ClusterView, member: MemberView, probes: Mapping[int, HttpProbe], stopped: set[int]
) -> str:
    """Advise a replacement only if no repair is under way, and the member can be spared."""
    probe = probes.get(member.id, HttpProbe())
    if not view.healthy:
        return (
            "Do not restart it yet. If its server log names an old revision, compact. Otherwise"
            " restore a backup, or stop it and rescue the rest:"
            f" `{rescue_command(Path('DIR'))}`."
        )
    if sum(voter is not member for voter in view.voting) < view.quorum:
        return "Do not stop it: the cluster needs it. Start the voters that are down, or add one."
    if stopped or any(one.values.get(REPAIRING) for one in probes.values()):
        return "Wait: damaged members take a peer's database, one after the other."
    first = "Check its disk. Then"
    if REPAIRING in probe.values and not _is_recent(_last_repair(probe)[1]):
        first = "Its server log says why it cannot repair itself. If that cannot be changed,"
    return f"{first} stop it, move its data directory away, and run `{replace_command(member)}`."
