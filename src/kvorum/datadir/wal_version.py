"""Determines the minimum etcd version that can apply a set of WAL entries.

Source: etcd server/storage/wal/version.go.
"""

from collections.abc import Iterable
from typing import Final

from kvorum.errors import ConfigError
from kvorum.proto import capabilities, entries
from kvorum.proto.etcdserver_pb2 import Request as V2Request
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import ConfChange, Entry, EntryType
from kvorum.proto.versions import Version, parse_version

V3_0: Final = Version(3, 0)
V3_5: Final = Version(3, 5)
V3_6: Final = Version(3, 6)


def min_etcd_version(log_entries: Iterable[Entry], *, of_values: bool) -> Version:
    """Return the minimum etcd version that can apply all of `log_entries`.

    Args:
        log_entries: The entries to apply.
        of_values: Also count the cluster versions that entries set. An older etcd can decode such
            an entry, but exits after applying it.

    Raises:
        DecodeError: An entry is malformed.
    """
    return max((_min_version_of(entry, of_values) for entry in log_entries), default=V3_0)


def _min_version_of(entry: Entry, of_values: bool) -> Version:
    if entry.type == EntryType.CONF_CHANGE_V2:
        return capabilities.JOINT_CONSENSUS.since
    if not entry.data:
        return V3_0
    if entry.type == EntryType.CONF_CHANGE:
        kind = ConfChange.decode(entry.data).type
        return capabilities.CONF_CHANGES.get(kind, capabilities.BASELINE).since
    request = entries.decode(entry.data)
    if isinstance(request, V2Request):
        return V3_0
    return max(capabilities.needed_by(request).since, _version_set(request) if of_values else V3_0)


def _version_set(request: InternalRaftRequest) -> Version:
    """Return the cluster version that a request sets; 3.0, the lowest, if it sets none."""
    for name in ("cluster_version_set", "downgrade_version_test"):
        if request.HasField(name):
            try:
                return parse_version(getattr(request, name).ver)
            except ConfigError:
                continue  # it will be rejected at apply time
    return V3_0
