"""The parts of a member that the API objects of all callers share."""

from collections.abc import Callable
from dataclasses import dataclass

from kvorum.logs.logger import Logger
from kvorum.server.api.credentials import Credentials
from kvorum.server.api.metrics import MetricsCollector
from kvorum.server.api.txn_checker import TxnChecker
from kvorum.server.apply.state import State
from kvorum.server.maintenance.maintenance import Maintenance
from kvorum.server.membership.membership import ClusterMembership
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.options import ServerOptions
from kvorum.server.replication.node import Node
from kvorum.server.replication.proposals import Proposals
from kvorum.server.replication.read_index import Reads
from kvorum.server.scheduling.inline_reads import RangeReader
from kvorum.server.snapshots.sender import SnapshotSources


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberParts:
    """The dependencies of a `MemberApi`, other than the caller's `Access`."""

    options: ServerOptions
    state: State
    node: Node
    proposals: Proposals
    reads: Reads
    range_reader: RangeReader
    txn_checker: TxnChecker
    credentials: Credentials
    membership: ClusterMembership
    maintenance: Maintenance
    snapshots: SnapshotSources
    metrics: MetricsCollector
    counters: MemberCounters
    is_stopping: Callable[[], bool]
    has_failed: Callable[[], bool]
    log: Logger
