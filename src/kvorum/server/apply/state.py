"""`State`: a member's replicated state machine.

It holds the keys, leases, membership, alarms, users and roles. They are loaded from the backend
together, changed only by `applier`, and replaced together by a leader's snapshot. Members with the
same applied index hold the same state; only watchers are local.

Long work (compaction, syncing watchers) runs in steps, with requests served in between.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from kvorum.auth import ROOT, AuthInfo, Authorizer, AuthStore
from kvorum.auth.simple_token import SimpleTokens
from kvorum.cluster.versions import DOWNGRADES_SINCE, LOWERED_FIRST_SINCE, check_not_downgraded
from kvorum.golang.text import duration_text, format_size
from kvorum.lease import Lessor
from kvorum.lease.clock import LeaseClock
from kvorum.logs.logger import Logger
from kvorum.mvcc import saved_index
from kvorum.mvcc.compaction import Compaction
from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.restore import StoredIndex, open_index
from kvorum.mvcc.store import Store
from kvorum.mvcc.version_compat import V3_3, V3_4, V3_5, V3_6, Rules
from kvorum.mvcc.watch.hub import WatchHub
from kvorum.mvcc.watch.interfaces import WatchLimits
from kvorum.proto import entries
from kvorum.proto.capabilities import LEASE_PERMISSIONS, Capability
from kvorum.proto.versions import Version
from kvorum.runtime.clock import monotonic_s
from kvorum.server.apply.alarms import Alarms
from kvorum.server.apply.applier import Applier, AuthorizedApply
from kvorum.server.apply.compaction_pace import COMPACTION_POLL_S, CompactionPace
from kvorum.server.apply.header import Headers
from kvorum.server.apply.quota import Quota
from kvorum.server.apply.v2guard import V2Guard
from kvorum.server.bootstrap import OpenedMember
from kvorum.server.options import ServerOptions
from kvorum.server.replication.applied_index import AppliedIndex
from kvorum.server.replication.proposals import Proposals
from kvorum.server.replication.snapshot_trigger import SnapshotTrigger
from kvorum.server.scheduling.time_budget import Background, call_in_turn, has_steps_of
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.buckets import CLUSTER, DOWNGRADE, META, STORAGE_VERSION

STORAGE_VERSION_SINCE: Final = Version(3, 6)
"""Since this version the database stores its storage version, and Status has more fields."""
STRICT_SINCE: Final = Version(3, 6)
"""See `State.is_strict`."""
ORDERS_BY_END_SINCE: Final = Version(3, 7)
"""See `auth.permission_tree`."""
REFUSES_NEGATIVE_START_SINCE: Final = Version(3, 5)
"""Since 3.5.24 a watch with a negative start revision is not created."""
TOKEN_INDEX_BEFORE_SINCE: Final = Version(3, 5)
"""Since 3.5.3 a simple token ends with the index of the entry before its own."""


class State:
    """Everything that Raft entries change and clients read.

    Args:
        opened: the backend and its membership.
        proposals: takes the state's own proposals, such as the NOSPACE alarm.
        snapshotter: compacts the Raft log when older members must not receive it.
        guarded: runs a callback and treats its errors as fatal.
    """

    def __init__(
        self,
        options: ServerOptions,
        opened: OpenedMember,
        proposals: Proposals,
        snapshotter: SnapshotTrigger,
        *,
        guarded: Callable[[Callable[[], object]], None],
        log: Logger,
    ) -> None:
        self._options = options
        self.proposals = proposals
        self._snapshotter = snapshotter
        self._guarded = guarded
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._watch_scheduled = self._compaction_scheduled = False
        self._compaction_pause: asyncio.TimerHandle | None = None
        self._is_caught_up = self._is_preparing_downgrade = False
        rules = rules_of(options.version)
        self.member_id = opened.member_id
        self.applied = AppliedIndex(opened.applied_index)
        self.backend = opened.backend
        self.cluster = opened.cluster
        self.on_version_changed: Callable[[], None] = lambda: None
        proposals.limit_to(self.usable_version)
        self.v2 = V2Guard(options, opened.directories.snap, log)
        self.headers = Headers(opened.cluster.id, opened.member_id)
        self.alarms = Alarms(self.backend)
        self.quota = Quota(
            options.quota_bytes,
            size=self.backend.size,
            member_id=self.member_id,
            alarms=self.alarms,
            propose=self.propose,
            has_joined=self.has_joined,
            log=log,
        )
        self.lessor = Lessor(
            self.backend,
            LeaseClock(monotonic_s),
            options.lease_ttl_s_min,
            delete_keys=self._delete_keys,
            checkpoint_interval_s=options.lease_checkpoint_interval_s,
        )
        self._open_users(options, emulates_36=rules is V3_6)
        self.auth.logouts.merge(opened.storage.snapshot().data)  # a crash may have come first
        stored, opened.stored_index = opened.stored_index, None
        index_path = opened.directories.snap / saved_index.NAME
        self._open_store(options, rules, stored or open_index(self.backend, rules, index_path, log))
        self.hub = WatchHub(
            self.store,
            header=self.headers.at,
            limits=WatchLimits(fragment_bytes_max=options.message_bytes_max),
            wake=self._wake_watches,
            refuses_negative_start=options.version >= REFUSES_NEGATIVE_START_SINCE,
        )
        # Bound directly, because every write passes here.
        self.store.on_events, self.store.watched = self.hub.notify, self.hub.index.groups
        self.applier = Applier(self, log)
        if self.backend.get(CLUSTER, DOWNGRADE) is not None:
            # A crash may have come between a downgrade and the snapshot that stock needs after it.
            snapshotter.want(leave_log=not self.cluster.is_at_least(DOWNGRADES_SINCE))
            self._resume_downgrade()
        if self.auth.enabled:
            self.applier.authorize_anonymous_proposals()

    def _open_store(self, options: ServerOptions, rules: Rules, stored: StoredIndex) -> None:
        """Call it after the lessor is made: the store attaches keys to leases."""
        self.store = Store(
            self.backend, self.lessor, rules=rules, on_compacted=self._compacted, stored=stored
        )
        self.store.compaction_hashes.enabled = options.compact_hash_check
        self.compaction_pace = CompactionPace(
            self.store, options.compaction_batch_limit, options.compaction_sleep_interval_s
        )

    def _open_users(self, options: ServerOptions, *, emulates_36: bool) -> None:
        self.on_auth_enabled: Callable[[], None] = lambda: None
        self.tokens = SimpleTokens(options.auth_token_ttl, monotonic_s)
        self.auth = AuthStore(
            self.backend,
            has_newer_rules=emulates_36,
            bcrypt_cost=options.bcrypt_cost,
            logged_out=self.tokens.forget,
            orders_by_end=lambda: (self.cluster.version or Version(0, 0)) >= ORDERS_BY_END_SINCE,
        )
        self.authorizer = Authorizer(
            self.auth,
            self.lessor,
            checks_leases=lambda: self.has(LEASE_PERMISSIONS),
            on_strict_denial=self._note_strict_denial,
        )
        self.strict_denials_count = 0

    def _note_strict_denial(self, auth_info: AuthInfo, error: Exception) -> None:
        self.strict_denials_count += 1
        self._log.warn(
            "denied a transaction that unpatched members apply",
            entry_index=self.applied.in_progress,
            user_name=auth_info.user.decode(errors="backslashreplace"),
            error=error,
            remedy="`kvorum doctor` names such members, and compares the hashes",
        )

    def has_joined(self) -> bool:
        """Return whether this member has applied its own addition.

        Until then its members and cluster version are none, or those of the cluster's past. So it
        must propose nothing, and decide nothing from them.
        """
        cluster = self.cluster
        return cluster.member(self.member_id) is not None or cluster.is_removed(self.member_id)

    def is_strict(self) -> bool:
        """Return whether NOSPACE covers nested puts, as in 3.6.

        The cluster version decides, because it is replicated. While it is unset, it does.
        """
        return self.cluster.is_at_least(STRICT_SINCE)

    def has(self, capability: Capability) -> bool:
        """Return whether the cluster version has this capability."""
        return self.cluster.is_at_least(capability.since)

    @property
    def usable_version(self) -> Version:
        return self.cluster.usable_version(self._options.version)

    def propose(
        self, tag: bytes, request: Any, *, as_leader: bool = False
    ) -> asyncio.Future[bytes]:
        """Propose a request of the member's own, rather than a client's bytes.

        Args:
            tag: the request's field tag, from `entries`.
            request: the message. The Future gets the encoded response.
            as_leader: fail with NotLeaderError rather than forward it to another leader.
        """
        method, auth_fields = self.applier.own_method(tag), b""
        if self.auth.enabled:
            # Revoking a lease deletes its keys, which needs permission: act as root.
            auth_info = self.authorizer.identity_for_entry(
                AuthInfo(ROOT, self.auth.revision), request
            )
            method, auth_fields = (
                AuthorizedApply(self.authorizer, auth_info, method),
                entries.auth_header(*auth_info),
            )
        return self.proposals.propose(
            tag, request.SerializeToString(), method, request, auth_fields, as_leader=as_leader
        )

    def add_token(self, user: bytes, letters: bytes) -> bytes:
        """Register a simple token's random part, and return the token: `<letters>.<index>`."""
        self.tokens.add(letters, user)
        # The index suffix must match stock's, whose members check it.
        index = self.applied.in_progress - (self._options.version >= TOKEN_INDEX_BEFORE_SINCE)
        return b"%b.%d" % (letters, index)

    def replace(
        self, database: Engine, stored: StoredIndex, snapshot_data: bytes | None
    ) -> KeyIndex:
        """Replace the database with a leader's, in one event loop iteration.

        Args:
            database: its file is moved.
            stored: its key index.
            snapshot_data: that of its Raft snapshot.

        Returns:
            The previous key index, which is slow to free.
        """
        keys = self.store.index
        self.backend.replace(database)
        self.cluster.restore()
        self.proposals.limit_to(self.usable_version)
        self.alarms.reload(self.backend)
        was_enabled = self.auth.enabled
        self.auth.reload(self.backend)
        self.auth.logouts.merge(snapshot_data)
        if self.auth.enabled and not was_enabled:
            self.applier.authorize_anonymous_proposals()
            self.on_auth_enabled()
        self.lessor.reload(self.backend)
        self.store.reload(self.backend, stored)  # after the lessor, as at startup
        self.schedule_compaction_step()  # the leader may have been compacting
        self.hub.resync(self.store)
        return keys

    def _delete_keys(self, keys: Sequence[bytes]) -> None:
        """Delete a revoked lease's keys in one revision."""
        writer = self.store.begin()
        for key in keys:
            writer.delete_range(key, None)  # no range end: only this key
        writer.end()

    def has_long_work_for(self, client: object) -> bool:
        """Return whether a client has long work queued, or a watcher that is catching up."""
        return has_steps_of(client) or self.hub.is_catching_up(client)

    # Unsynced watchers.

    def _wake_watches(self) -> None:
        if not self._watch_scheduled:
            self._watch_scheduled = True
            call_in_turn(partial(self._guarded, self._sync_watches), Background.WATCHES)

    def _sync_watches(self) -> None:
        self._watch_scheduled = False
        if self.hub.sync_round():  # some are still behind
            self._wake_watches()

    # Compactions.

    def schedule_compaction_step(self, pause_s: float = COMPACTION_POLL_S) -> None:
        """Schedule the next compaction step, if there is one."""
        if self.store.compactions and not self._compaction_scheduled:
            self._compaction_scheduled = True
            if pause_s > 0:
                self._compaction_pause = self._loop.call_later(pause_s, self._end_pause)
            else:
                self._end_pause()

    def _end_pause(self) -> None:
        self._compaction_pause = None
        call_in_turn(partial(self._guarded, self._compact_step), Background.COMPACTION)

    async def finish_compactions(self) -> None:
        """Wait for the compactions that are queued now, and let them run without pauses."""
        if not self.store.compactions:
            return
        last = self.store.compactions[-1]
        if self._compaction_pause is not None:
            self._compaction_pause.cancel()
            self._end_pause()
        self.compaction_pace.waiting_count += 1
        try:
            while not last.done:  # noqa: ASYNC110 - `on_done` is the physical compaction's
                await asyncio.sleep(COMPACTION_POLL_S)
        finally:
            self.compaction_pace.waiting_count -= 1

    def _compact_step(self) -> None:
        self._compaction_scheduled = False
        self.schedule_compaction_step(self.compaction_pace.take_turn())

    def _compacted(self, compaction: Compaction) -> None:
        """Log a finished compaction as the emulated version does. `made` is its hash, if any."""
        fields: dict[str, Any] = {
            "compact_revision": compaction.revision,
            "took": duration_text(compaction.took_s),
        }
        if self._options.version >= STORAGE_VERSION_SINCE:
            size, used = self.backend.size(), self.backend.size_in_use()
            fields |= {} if compaction.made is None else {"hash": compaction.made.value}
            fields |= {"current_db_size_bytes": size, "current_db_size": format_size(size)}
            fields |= {
                "current_db_size_in_use_bytes": used,
                "current_db_size_in_use": format_size(used),
            }
        self._log.info("finished scheduled compaction", **fields)
        if self._options.version >= STORAGE_VERSION_SINCE and compaction.made is not None:
            value, previous, revision, _ = compaction.made
            hash_fields = {"revision": revision, "compact_revision": previous}
            self._log.info("storing new hash", hash=value, **hash_fields)

    # The cluster version.

    def check_not_downgraded(self) -> None:
        """Raise DowngradeError if this member is too old for its cluster."""
        cluster = self.cluster
        if self.has_joined():
            check_not_downgraded(self._options.version, cluster.version, cluster.downgrade_target)

    def caught_up(self) -> None:
        """Run the startup checks that need the WAL to be replayed.

        Raises:
            DowngradeError: this member is too old for its cluster.
            ConfigError: the cluster has v2 data.
        """
        self._is_caught_up = True
        self.check_not_downgraded()
        self.v2.check()

    def version_changed(self, old: Version | None, version: Version) -> None:
        """Follow a new cluster version: update the storage version, and prepare a downgrade."""
        self.auth.version_changed()
        self.on_version_changed()
        self.proposals.limit_to(self.usable_version)
        if self._is_caught_up:  # during replay, a later entry may still lower the version
            self.check_not_downgraded()
        if old is not None and version < min(old, DOWNGRADES_SINCE):
            # An older member must not get the Raft log: it crashes on unknown requests.
            self._snapshotter.want(leave_log=True)
        # Also on a member older than 3.6: it may have been replaced before the version fell.
        expected = str(version).encode() if version >= STORAGE_VERSION_SINCE else None
        if expected == self.backend.get(META, STORAGE_VERSION):
            return
        if expected is not None:
            self.backend.put(META, STORAGE_VERSION, expected)
        else:
            # The older format has no such row. Take a snapshot, so that older members never replay
            # the newer requests in the WAL.
            self.backend.delete(META, STORAGE_VERSION)
            self._snapshotter.want()
        self._log.info("updated storage version", new_storage_version=str(version))
        if self.cluster.downgrade_target is not None:
            self.prepare_downgrade()

    def prepare_downgrade(self) -> None:
        """Store what an older member needs to start on this data directory."""
        self._log.info("preparing the data directory for the downgrade")
        self._snapshotter.want()
        self._is_preparing_downgrade = True

    def _resume_downgrade(self) -> None:
        """Prepare again after a restart, which may have come before `report_downgrade`."""
        target, version = self.cluster.downgrade_target, self.cluster.version
        if target is None or version is None or self._options.version <= target:
            return
        # Since 3.6 the preparation waits until the cluster version has dropped.
        if version < LOWERED_FIRST_SINCE or version <= target:
            self.prepare_downgrade()

    def report_downgrade(self) -> None:
        """Log that a downgrade is prepared, once that would survive a crash."""
        if not self._is_preparing_downgrade or self._snapshotter.is_wanted:
            return
        self._is_preparing_downgrade = False
        target = self.cluster.downgrade_target
        if target is not None:
            self._log.info(
                "The server is ready to downgrade",
                target_version=str(target),
                server_version=str(self._options.version),
            )


def rules_of(version: Version) -> Rules:
    """Return the compaction and hash rules of an etcd version."""
    if version >= Version(3, 6):
        return V3_6
    if version >= Version(3, 5):
        return V3_5
    return V3_4 if version >= Version(3, 4) else V3_3
