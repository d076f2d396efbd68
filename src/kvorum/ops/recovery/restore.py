"""Creates the data directories of a restored cluster, which is a new cluster, and verifies them.

Member and cluster IDs are derived from the peer URLs and a token. With the source's token, a member
that missed the restore would be accepted with its old data: Raft compares only terms and indexes.
"""

from __future__ import annotations

import secrets
from dataclasses import astuple
from hashlib import sha256
from pathlib import Path

from kvorum.datadir.baseline import Baseline, Identity, verify_result
from kvorum.datadir.export_etcd import export_to_etcd
from kvorum.datadir.restore import RestoreOptions, check_options, restore
from kvorum.logs.logger import NO_LOG
from kvorum.ops.errors import OperationError
from kvorum.proto.versions import Version


def fresh_token() -> str:
    """Return an `--initial-cluster-token` that no cluster has had."""
    return f"restored-{secrets.token_hex(8)}"


def derived_token(source_cluster_id: str, baseline: Baseline) -> str:
    """Return the token for members that are restored separately, and so cannot share a fresh one.

    It depends on the data, so members that were restored to different states reject each other.
    """
    digest = sha256(repr((source_cluster_id, *astuple(baseline))).encode())
    return f"restored-{digest.hexdigest()[:16]}"


def create_data_dir(options: RestoreOptions, stock: Version | None, baseline: Baseline) -> None:
    """Create a data directory for Kvorum or a stock version. It appears only if it has `baseline`.

    Raises:
        OperationError: the verification failed.
        ConfigError, CorruptionError, OSError: see `restore`.
    """
    cluster = check_options(options)
    member_id = cluster.member_named(options.name).id
    kind = "lmdb" if stock is None else "bbolt"
    identity = Identity.of(cluster.cluster_id, member_id, cluster.members, kind)

    def convert_and_verify(data_dir: Path, wal_dir: Path) -> None:
        if stock is not None:  # forced, because no member of the new cluster has run yet
            export_to_etcd(data_dir, wal_dir, stock, force=True, log=NO_LOG, progress=None)
        if problems := verify_result(data_dir, wal_dir, baseline, identity):
            raise OperationError(
                f"{options.data_dir} was not created, because its verification failed: "
                + "; ".join(problems)
            )

    restore(options, NO_LOG, before_commit=convert_and_verify)
