"""Faults that Kvorum once had or was designed against, as edits for `mutations`.

The simulator may be tuned on these.
"""

_READS_BY_CONTEXT = """
class ReadQueue:
    full = False

    def __init__(self, self_id):
        self._id, self._pending = self_id, {}

    def __len__(self):
        return len(self._pending)

    def add(self, request, index):
        self._added = request.entries[0].data
        self._pending.setdefault(self._added, (request, index, {self._id: 1}))

    def heartbeat_context(self):
        added, self._added = getattr(self, "_added", None), None
        return added or next(reversed(self._pending), None)

    def acknowledge(self, member, context):
        if context in self._pending:
            self._pending[context][2][member] = 1

    def take_confirmed(self, config):
        reads = list(self._pending.items())
        count = max((n + 1 for n, (_, r) in enumerate(reads) if config.committed(r[2])), default=0)
        return [self._pending.pop(context)[:2] for context, _ in reads[:count]]


class Unused:"""
_NODE = "server/replication/node.py"
_REPAIR = "datadir/repair.py"
_CORE_CONFIG = "server/replication/core_config.py"
_LEASES = "server/maintenance/lease_expiry.py"
_LONG_READS = "server/scheduling/long_reads.py"
_INDEX_WITH_CHANGES_ONLY = [
    (
        "server/apply/loop.py",
        '        self._backend.put(META, CONSISTENT_INDEX, last.index.to_bytes(8, "big"))\n',
        "",
    ),
    (
        "server/apply/loop.py",
        "        if self._term:\n",
        "        if self._term:\n"
        '            backend.put(META, CONSISTENT_INDEX, self._applied.index.to_bytes(8, "big"))\n',
    ),
    ("server/api/raft.py", "source.consistent_index < index:", "False:"),
]
# Some faults need the replication of their time: a slow disk held up its leader's proposals and
# its member's apply.
_HELD_PROPOSALS = (_NODE, "if raft.tracker.is_singleton:", "if self.is_leader():")
_APPLY_AFTER_FSYNC = (_CORE_CONFIG, "apply_unstable=True", "apply_unstable=False")
PAST_FAULTS = {
    "read-index-retry": [
        ("raft/readonly.py", "\nclass ReadQueue:", _READS_BY_CONTEXT),
        (
            "server/replication/read_rounds.py",
            "context = self._next_id()",
            "context = (read_round.contexts or [0])[0] or self._next_id()",
        ),
    ],
    "snapshot-older-than-log": _INDEX_WITH_CHANGES_ONLY,
    "failed-snapshots-pin-log": [
        (
            "server/replication/retention.py",
            "self._holds.discard(hold)",
            "hold.release_s = self._clock() + RELEASE_DELAY_S",
        ),
        ("server/replication/retention.py", "hold.room_bytes >= 0 and ", ""),
    ],
    "no-snapshot-without-changes": [
        *_INDEX_WITH_CHANGES_ONLY,
        (
            "server/replication/snapshot_trigger.py",
            "self._backend.put(META, CONSISTENT_INDEX, encode_u64(self._applied_index))",
            "pass",
        ),
        ("server/replication/snapshot_trigger.py", "if self._trims and", "if False and"),
    ],
    "header-term-stays-old": [(_NODE, " or raw.raft.term != self._term:", ":")],
    "leader-before-own-vote": [("raft/candidate.py", "elif raft.id in tracker.votes:", "else:")],
    "renewal-without-confirmation": [
        (_LEASES, "max(oldest_s, self._elected_s)", "self._elected_s")
    ],
    "revoke-is-forwarded": [
        _HELD_PROPOSALS,
        ("server/replication/proposal_queue.py", "if self._leader_terms:", "if False:"),
    ],
    "lagging-leader-renews": [
        _APPLY_AFTER_FSYNC,
        (_LEASES, "if self._has_unapplied_change(lease_id)", "if False"),
    ],
    "unknown-lease-is-gone": [(_LEASES, "if self._caught_up_s < arrived_s", "if False")],
    "auth-skips-pending-writes": [
        (
            "server/apply/applier.py",
            "self._state.proposals.pending.change_methods(authorize)",
            "pass",
        )
    ],
    "saved-index-has-newer-leases": [
        (
            "mvcc/saved_index.py",
            "_as_before(keys, records, histories, leases)",
            "_as_before(keys, records, histories, {})",
        )
    ],
    "replaced-entries-return": [
        (
            "wal/reader.py",
            "del entries[max(place, 0) :]",
            "del entries[place if place >= 0 else len(entries) :]",
        )
    ],
    "snapshot-during-defrag": [
        ("storage/backend.py", "self._held = self._rewrite is rewrite", "self._held = True")
    ],
    "compaction-not-resumed": [
        ("server/apply/state.py", "self.schedule_compaction_step()  # the leader", "# the leader")
    ],
    # Forwarded proposals are appended at once, and the leader's own wait for an idle disk.
    "leader-starves-own-writes": [
        (_NODE, "deadline_s = self._loop.time() + self._request_timeout_s", "return False"),
        _HELD_PROPOSALS,
    ],
    # While any entry is unapplied, each renewal waits for the disk before it restarts the TTL.
    "slow-leader-disk-ends-leases": [
        _APPLY_AFTER_FSYNC,
        (
            "server/maintenance/lease_changes.py",
            "any(change.entry_index <= committed for change in changes)",
            "committed > self._applied.index",
        ),
        (
            _LEASES,
            "if self._has_unapplied_change(lease_id)",
            "if self._has_unapplied_change(lease_id) and self._caught_up_s < arrived_s",
        ),
        (_LEASES, "self._lessor.extend(lease_id)\n        return", "return"),
        (_LEASES, "self._lessor.extend(lease_id)\n            if", "pass\n            if"),
        (
            _LEASES,
            "partial(self._renew_later, lease_id, arrived_s, oldest_s)",
            "lambda: self._renew_later(lease_id, since_boot_s(), oldest_s)",
        ),
    ],
    # A response that a denied read would have shared is never released, and pins have no time
    # limit. The set stands for the reference cycle that kept a finalizer from running.
    "denied-read-blocks-compaction": [
        (_LONG_READS, "self._read_count = 0", "self._read_count, self._denied = 0, set()"),
        (
            _LONG_READS,
            "future.set_exception(error.with_traceback(None))",
            "future.set_exception(error); self._denied.add(job)",
        ),
        (
            _LONG_READS,
            "for _, read in waiting]",
            "for _, read in waiting * (1 + (job in self._denied))]",
        ),
        ("mvcc/compaction.py", "monotonic() - self._blocked_s < pins.WAIT_S_MAX", "True"),
    ],
    # The traps of a repair.
    "repair-takes-the-entrys-term": [
        (_REPAIR, "term = max(state.term, term)", "term = max(state.term, place.term)")
    ],
    "repair-drops-later-entries": [
        (
            _REPAIR,
            "max(state.commit, place.index)), [], must_sync=True)",
            "max(state.commit, place.index)), "
            "[one for one in contents.entries if has_entry and one.index == place.index], "
            "must_sync=True)",
        )
    ],
    "repair-takes-an-old-copy": [
        ("server/api/copies.py", "state.applied.index < request.index_min", "False"),
        (
            _REPAIR,
            "    if index < start.index:\n",
            "    if index < start.index:\n        return True\n",
        ),
    ],
    # Positions take turns, so they never meet, and each reads all later history on its own.
    "resumed-watches-starve": [
        (
            "mvcc/watch/cohorts.py",
            "self._next = cohort.revision",
            "self._next = cohort.revision + 1",
        )
    ],
}
