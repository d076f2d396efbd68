"""A file for a bug report: what the members told, without any key or value."""

from __future__ import annotations

import io
import json
import tarfile
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from google.protobuf.json_format import MessageToDict

from kvorum import __version__
from kvorum.durable import replace_file
from kvorum.ops.doctor.checks import HOT_KEYS, Finding
from kvorum.ops.doctor.evidence import Evidence

MODE = 0o600
"""It names machines."""

_README = f"""\
Made by `kvorum doctor --bundle=FILE`, version {__version__}.

report.json             what was found, and what helps
cluster.json            the members with their URLs, hashes and times
members/ID/status.json  what a member answers to `etcdctl endpoint status`
members/ID/metrics.txt  its metrics

A report on a data directory has the first file only.
There is no key, no value, no user and no password in it.
"""


def write_bundle(path: Path, evidence: Evidence | None, findings: Sequence[Finding]) -> None:
    """Write the file whole, or not at all.

    Raises:
        OSError
    """
    told = [asdict(one) for one in findings if one.subject != HOT_KEYS]
    files = {"README.txt": _README, "report.json": _json({"findings": told})}
    if evidence is not None:
        files["cluster.json"] = _json(_cluster(evidence))
        for one in evidence.view.members:
            if one.status is not None:
                files[f"members/{one.id:x}/status.json"] = _json(MessageToDict(one.status))
            plain = evidence.plain.get(one.id)
            if plain is not None and plain.metrics:
                files[f"members/{one.id:x}/metrics.txt"] = plain.metrics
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
                "id": f"{one.id:x}",
                "name": one.name,
                "peer_urls": one.peer_urls,
                "client_urls": one.client_urls,
                "is_learner": one.is_learner,
                "error": one.error,
                "ping_s": evidence.ping_s.get(one.id),
                "hash": evidence.hashes.by_member.get(one.id),
            }
            for one in view.members
        ],
    }


def _json(document: Mapping[str, Any]) -> str:
    return json.dumps(document, indent=1, ensure_ascii=False) + "\n"
