"""Keeps a forgotten `--age-recipient` from storing a cluster's secrets in plain text."""

from __future__ import annotations

from collections.abc import Sequence

from kvorum.ops.backup.catalog.codec import ENCRYPTED
from kvorum.ops.backup.catalog.layout import FULL, Catalog, sequence_number
from kvorum.ops.errors import RefusedError


class UnencryptedError(RefusedError):
    """The backup would not be encrypted, but the one before it is."""

    def __init__(self, reason: str) -> None:
        # The store's recipients are not reused, because their private key may be lost.
        advice = "pass --age-recipient, or --allow-unencrypted to store this one in plain text"
        super().__init__(reason, advice)


def require_unencrypted(catalogs: Sequence[Catalog], cluster_id: str) -> None:
    """Raise UnencryptedError unless the cluster's last backup, if any, is in plain text.

    A cluster that is new to the stores may have been restored from them, so any backup counts then.
    So does one whose manifest the store did not give.
    """
    backups = [backup for catalog in catalogs for backup in catalog.backups]
    own = [backup for backup in backups if backup.cluster_id == cluster_id] or backups
    snapshots = [(backup.directory, backup.file) for backup in own]
    for catalog in catalogs:
        unreadable = (entry.directory for entry in catalog.unusable if entry.is_unreadable)
        files = ((directory, file) for directory in unreadable for file in catalog.files[directory])
        snapshots += [(directory, file) for directory, file in files if file.startswith(FULL)]
    if snapshots:
        directory, file = max(snapshots, key=lambda one: (sequence_number(one[0]), one))
        if file.endswith(ENCRYPTED):
            raise UnencryptedError(f"the last backup, {directory}, is encrypted")
    elif errors := [catalog.read_error for catalog in catalogs if catalog.read_error]:
        raise UnencryptedError(f"the last backup may be encrypted: {errors[0]}")
