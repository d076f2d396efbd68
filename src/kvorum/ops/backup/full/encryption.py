"""Keeps a forgotten `--age-recipient` from storing a cluster's secrets in plain text."""

from collections.abc import Sequence

from kvorum.ops.backup.catalog.codec import ENCRYPTED
from kvorum.ops.backup.catalog.layout import FULL, Catalog, sequence_number
from kvorum.ops.operation.errors import RefusedError


class UnencryptedError(RefusedError):
    """The backup would not be encrypted, but the one before it is."""

    def __init__(self, reason: str) -> None:
        # The store's recipients are not reused, because their private key may be lost.
        advice = "pass --age-recipient, or --allow-unencrypted to store this one in plain text"
        super().__init__(reason, advice)


def require_unencrypted(catalogs: Sequence[Catalog], cluster_id: str) -> None:
    """Raise UnencryptedError unless the cluster's last backup in each store is in plain text.

    A cluster that is new to the stores may have been restored from any other, so all count then.
    """
    known = {backup.cluster_id for catalog in catalogs for backup in catalog.backups}
    for catalog in catalogs:
        for cluster in sorted(known & {cluster_id} or known or {cluster_id}):
            directory, file = _last_snapshot(catalog, cluster)
            if file.endswith(ENCRYPTED):
                raise UnencryptedError(f"the last backup, {directory}, is encrypted")
            if catalog.read_error and not (file or known):
                raise UnencryptedError(f"the last backup may be encrypted: {catalog.read_error}")


def _last_snapshot(catalog: Catalog, cluster_id: str) -> tuple[str, str]:
    """Return its directory and file, or "". One without a usable manifest may be any cluster's."""
    found = [(one.directory, one.file) for one in catalog.backups if one.cluster_id == cluster_id]
    for entry in catalog.unusable:
        files = catalog.files[entry.directory]
        found += [(entry.directory, file) for file in files if file.startswith(FULL)]
    return max(found, key=lambda one: (sequence_number(one[0]), one), default=("", ""))
