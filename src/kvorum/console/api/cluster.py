"""The Cluster view: members, activity, and the doctor's findings."""

from __future__ import annotations

import asyncio
import math
from dataclasses import asdict

from kvorum.clock import unix_ms
from kvorum.console.api.call import Call, Document, Documents
from kvorum.errors import PermissionDeniedError
from kvorum.ops.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.ops.doctor.checks import check_own_certificates, member_sizes, run_checks
from kvorum.ops.doctor.evidence import collect_evidence
from kvorum.ops.doctor.findings import overall_verdict, worst_first
from kvorum.ops.doctor.http_probes import HttpProbe, probe_member
from kvorum.proto.alarms import alarm_name

HASH_S_MAX = 60.0


async def session(call: Call) -> Documents:
    console = call.console
    yield {
        "endpoints": console.client.endpoints,
        "user": console.user,
        "allow_writes": console.allow_writes,
        "has_store": console.store is not None,
    }


async def status(call: Call) -> Documents:
    view = _permitted(await fetch_cluster_status(call.client))
    reached = [member for member in view.members if member.status]
    tls, verify = call.console.tls, call.client.transport.options.verify_tls
    results = await asyncio.gather(
        *(
            asyncio.to_thread(probe_member, member.endpoint, tls, verify=verify)
            for member in reached
        )
    )
    probes = {member.id: probe for member, probe in zip(reached, results, strict=True)}
    size = max((member.status.dbSize for member in reached if member.status), default=None)
    call.console.activity.add(unix_ms() / 1000, probes, size)
    yield {
        "id": f"{view.id:x}",
        "revision": view.revision,
        "has_quorum": view.has_quorum,
        "healthy": len(view.healthy),
        "voters": len(view.voters),
        "problems": view.find_problems(),
        "members": [_member(view, member, probes.get(member.id)) for member in view.members],
        "samples": [asdict(sample) for sample in call.console.activity.samples],
    }


def _member(view: ClusterView, member: MemberView, probe: HttpProbe | None) -> Document:
    role = "leader" if member.id == view.leader_id else "follower"
    document = {
        "id": f"{member.id:x}",
        "name": member.label,
        "url": member.endpoint or ", ".join(member.client_urls),
        "alarms": [alarm_name(one.alarm) for one in view.alarms if one.memberID == member.id],
    }
    if member.status is None or probe is None:
        return document | {"role": "unreachable", "error": member.error}
    sizes = member_sizes(member.status, probe)
    return document | {
        "role": "learner" if member.is_learner else role,
        "version": member.status.version,
        "term": member.status.raftTerm,
        "committed": member.status.raftIndex,
        "applied": member.applied_index,
        "size": sizes.size,
        "in_use": sizes.in_use,
        "quota": sizes.quota if math.isfinite(sizes.quota) else None,
        "certificate_until": probe.certificate_until and f"{probe.certificate_until:%Y-%m-%d}",
    }


async def doctor(call: Call) -> Documents:
    """Run the checks; with `compare_data`, also the one that reads every member's database."""
    tls, hashes = call.console.tls, call.flag("compare_data")
    evidence = await collect_evidence(
        call.client, tls, hashes=hashes, hash_s_max=HASH_S_MAX, busy_s=0
    )
    _permitted(evidence.view)
    findings = worst_first([*run_checks(evidence), *check_own_certificates(tls)])
    yield {"verdict": overall_verdict(findings), "findings": [one.to_json() for one in findings]}


def _permitted(view: ClusterView) -> ClusterView:
    """Raise if the members deny their status to this user, which would look like an outage."""
    if any(member.error.endswith("permission denied") for member in view.members):
        raise PermissionDeniedError
    return view


READS = {"session": session, "status": status, "doctor": doctor}
