"""Whether a user's certificate opens a member's peer port, where RBAC does not apply."""

import asyncio
from collections.abc import Mapping
from datetime import datetime

from kvorum.client import TlsOptions
from kvorum.ops.deploy.member import MEMBER_HOST, MEMBERS_ONLY
from kvorum.ops.doctor.findings import Check, Finding, Severity
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.status.http_probes import fetch
from kvorum.tls.pem import read_chain


async def check_peer_access(
    view: ClusterView,
    certificates: Mapping[str, datetime | str],
    tls: TlsOptions | None,
    *,
    verify: bool,
) -> list[Finding]:
    """Warn of each member that lets us in. `certificates` has each peer URL's expiry or error."""
    if tls is None or not tls.cert_file:
        return []
    own = read_chain(tls.cert_file, any_label=True)[0]
    if own.dns_names or own.addresses:
        return []  # it may be a member's

    def is_open(member: MemberView) -> bool:
        return any(
            b'"id":%d,' % member.id in fetch(url, "/members", tls, verify=verify)
            for url in member.peer_urls
            if isinstance(certificates.get(url), datetime)
        )

    results = await asyncio.gather(*(asyncio.to_thread(is_open, one) for one in view.members))
    return [_warning(member) for member, opens in zip(view.members, results, strict=True) if opens]


def _warning(member: MemberView) -> Finding:
    text = (
        f"the peer port of {member.label} accepts this client's certificate, so its holder can"
        " control the cluster, regardless of RBAC"
    )
    fix = (
        f"If every peer certificate is valid for {MEMBER_HOST}, as those of kubeadm and Kvorum are,"
        f" restart one member at a time with --peer-client-cert-auth and {MEMBERS_ONLY}."
        " Otherwise give the peers their own CA."
    )
    return Finding(Severity.WARNING, Check.PEER_ACCESS, member.label, "open to clients", text, fix)
