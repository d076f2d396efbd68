"""Mistakes in the members' TLS files and settings, which their open connections hide.

A Kvorum member reports them in its metrics. A stock member shows only its settings, and the
certificate that it presents.
"""

import re
from collections.abc import Mapping
from typing import Final

from kvorum.ops.doctor.findings import Check, Finding, Findings, Severity
from kvorum.ops.status.cluster_status import MemberView
from kvorum.ops.status.http_probes import HttpProbe
from kvorum.ops.upgrade.settings import CONFIG_FILE, Setting, is_enabled
from kvorum.tls.der import Cert
from kvorum.tls.names import PeerIdentity

Settings = Mapping[str, Setting]

_SECTION: Final = "peer-transport-security."
_REISSUE: Final = "Reissue it with that name, and restart no member until then."


def check_member_tls(
    members: list[MemberView],
    probes: Mapping[int, HttpProbe],
    settings: Mapping[int, Settings],
    certificates: Mapping[str, Cert | str],
) -> Findings:
    """Check the reachable `members`. The mappings are by member ID, the last one by peer URL."""
    # A configuration file that is still named here could not be read, and replaces the flags.
    settings = {key: {} if CONFIG_FILE in own else own for key, own in settings.items()}
    for member in members:
        yield from _revocations(member, probes[member.id])
        yield from _failed_reloads(member, probes[member.id])
        yield from _plain_peer_urls(member, probes[member.id], settings[member.id])
        others = {other.label: settings[other.id] for other in members if other is not member}
        for url in member.peer_urls:
            if isinstance(cert := certificates.get(url), Cert):
                yield from _rejections(member, PeerIdentity.of(cert), others)


def _revocations(member: MemberView, probe: HttpProbe) -> Findings:
    for labels in _series(probe, "kvorum_tls_certificate_revoked"):
        text = f"{member.label} uses a revoked certificate, {labels['path']}"
        fix = (
            "Members with that CRL reject it. Issue a new pair with --overwrite (see `kvorum pki"
            " issue --help`), or through your own CA, and install it; no restart is needed."
        )
        yield Finding(Severity.PROBLEM, Check.REVOKED, member.label, "revoked", text, fix)


def _failed_reloads(member: MemberView, probe: HttpProbe) -> Findings:
    label, lacking = member.label, _series(probe, "kvorum_tls_peer_name_missing")
    for path in (labels["path"] for labels in _series(probe, "kvorum_tls_reload_failed")):
        if names := " or ".join(labels["name"] for labels in lacking if labels["path"] == path):
            text = (
                f"the new peer certificate of {label}, {path}, lacks the name {names}. {label}"
                " keeps its old one only until it restarts"
            )
            yield Finding(Severity.PROBLEM, Check.PEER_NAME, label, f"no {names}", text, _REISSUE)
        else:
            text = f"{label} cannot reload {path}"
            fix = "Replace the file before the member restarts; the server log says what is wrong."
            yield Finding(Severity.WARNING, Check.TLS_RELOAD, label, "failed", text, fix)


def _rejections(member: MemberView, own: PeerIdentity, others: Mapping[str, Settings]) -> Findings:
    """Judge by the others' rules, since a member's own may list only their names."""
    rejecting: dict[str, list[str]] = {}
    for label, settings in others.items():
        names = own.missing_names(
            _values(settings, "peer-cert-allowed-cn", f"{_SECTION}allowed-cn"),
            _values(settings, "peer-cert-allowed-hostname", f"{_SECTION}allowed-hostname"),
        )
        if names:
            rejecting.setdefault(" or ".join(names), []).append(label)
    for wanted, labels in rejecting.items():
        text = (
            f"the peer certificate of {member.label} lacks the name {wanted}, so it cannot"
            f" connect anew to {', '.join(labels)}"
        )
        value = f"no {wanted}"
        yield Finding(Severity.PROBLEM, Check.PEER_NAME, member.label, value, text, _REISSUE)


def _plain_peer_urls(member: MemberView, probe: HttpProbe, settings: Settings) -> Findings:
    urls = [labels["url"] for labels in _series(probe, "kvorum_tls_peer_url_unchecked")]
    if not urls and _asks_for_peer_certificates(settings):
        own = _values(settings, "listen-peer-urls") or member.peer_urls
        urls = [url for url in own if url.startswith("http://")]
    if urls:
        text = (
            f"{member.label} was told to check peer certificates, but checks none at"
            f" {', '.join(urls)}, so whoever reaches that port can control the cluster"
        )
        fix = "Follow docs/operate/peer-tls.md to its last step."
        yield Finding(Severity.WARNING, Check.PEER_ACCESS, member.label, "plain HTTP", text, fix)


def _asks_for_peer_certificates(settings: Settings) -> bool:
    return any(
        is_enabled(settings.get(f"{prefix}client-cert-auth"))
        or _values(settings, f"{prefix}trusted-ca-file")
        for prefix in ("peer-", _SECTION)
    )


def _values(settings: Settings, *names: str) -> list[str]:
    """Return the items of the list settings `names`."""
    texts = (settings[name].value for name in names if name in settings)
    return [item for text in texts for item in text.split(",") if item]


def _series(probe: HttpProbe, metric: str) -> list[dict[str, str]]:
    """Return the labels of each series of `metric` that is not 0."""
    return [
        dict(re.findall(r'(\w+)="((?:[^"\\]|\\.)*)"', series))
        for series, value in probe.values.items()
        if value and series.startswith(f"{metric}{{")
    ]
