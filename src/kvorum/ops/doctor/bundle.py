"""The support bundle: findings, member status and metrics, without keys or values."""

import io
import json
import tarfile
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from google.protobuf.json_format import MessageToDict

from kvorum.base.version import __version__
from kvorum.files.durable import replace_file
from kvorum.ops.doctor.evidence import Evidence
from kvorum.ops.doctor.findings import Check, Finding

MODE = 0o600
"""Private, because the bundle contains host names."""

_README = f"""\
Created by `kvorum doctor --bundle=FILE`, version {__version__}.

report.json             findings and remediations
cluster.json            the members with their URLs, hashes and latencies
members/ID/status.json  the member's response to `etcdctl endpoint status`
members/ID/metrics.txt  its metrics

A report on a data directory has the first file only.
The bundle contains no keys, values, user names or passwords.
"""
_WITH_NAMES = {Check.HASH, Check.DATA_LOSS}
"""Their texts may name a key or a user, as all fields of the findings on hot keys do."""


def write_bundle(path: Path, evidence: Evidence | None, findings: Sequence[Finding]) -> None:
    """Write the bundle atomically. Raises OSError."""
    report = [
        (replace(finding, text="") if finding.check in _WITH_NAMES else finding).to_json()
        for finding in findings
        if finding.check is not Check.HOT_KEYS
    ]
    files = {"README.txt": _README, "report.json": _json({"findings": report})}
    if evidence is not None:
        files["cluster.json"] = _json(_cluster(evidence))
        for member in evidence.view.members:
            if member.status is not None:
                files[f"members/{member.id:x}/status.json"] = _json(MessageToDict(member.status))
            probe = evidence.probes.get(member.id)
            if probe is not None and probe.metrics:
                files[f"members/{member.id:x}/metrics.txt"] = probe.metrics
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name, text in files.items():
            content = text.encode()
            entry = tarfile.TarInfo(f"kvorum-doctor/{name}")
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    replace_file(path, packed.getvalue(), mode=MODE)


def _cluster(evidence: Evidence) -> dict[str, Any]:
    view = evidence.view
    return {
        "id": f"{view.id:x}",
        "leader": f"{view.leader_id:x}",
        "revision": view.revision,
        "read_s": evidence.read_s,
        "members": [
            {
                "id": f"{member.id:x}",
                "name": member.name,
                "peer_urls": member.peer_urls,
                "client_urls": member.client_urls,
                "is_learner": member.is_learner,
                "error": member.error,
                "ping_s": evidence.ping_s.get(member.id),
                "hash": evidence.comparison and evidence.comparison.hashes.get(member.id),
            }
            for member in view.members
        ],
    }


def _json(document: Mapping[str, Any]) -> str:
    return json.dumps(document, indent=1, ensure_ascii=False) + "\n"
