"""A store with the manifests and file names that a service leaves, but files of one byte."""

import os
from hashlib import sha256

from kvorum.ops.backup.catalog.layout import Backup, Segment, new_directory_name, segment_name

BEGIN_MS = 1_700_000_000_000


def fill_store(path, backups, segments, cluster_id="c"):
    """Revision N is from N seconds after `BEGIN_MS`. Each snapshot is compacted."""
    directory, digest = "", sha256(b"x").hexdigest()
    for revision in range(1, backups * segments, segments):
        time_ms = BEGIN_MS + 1000 * revision
        directory = new_directory_name([directory], time_ms)
        backup = Backup(
            **{"directory": directory, "file": "full.db.zst", "sha256": digest, "format": 2},
            **{"cluster_id": cluster_id, "lineage": "a", "member": "m1", "time_ms": time_ms},
            **{"revision": revision, "compact_revision": revision, "size_bytes": 1, "hash_kv": 0},
        )
        (path / directory).mkdir(parents=True)
        (path / directory / "manifest.json").write_bytes(backup.manifest())
        (snapshot := path / directory / backup.file).write_bytes(b"x")
        for at in range(revision + 1, revision + segments + 1):
            times = dict.fromkeys(("begin_ms", "end_ms"), BEGIN_MS + 1000 * at)
            one = Segment(
                name="", first=at, last=at, sha256=digest[:32], predecessor=digest[:12], **times
            )
            os.link(snapshot, f"{path}/{directory}/{segment_name(one, '.zst')}")
