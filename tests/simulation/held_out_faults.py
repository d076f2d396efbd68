"""Held-out faults, as edits for `mutations`. If you change the simulator, do not read on.

They estimate how many unknown faults the simulator finds, which holds only while it is not tuned on
them. So they were chosen from the product's code alone, and their names tell only the package. Once
a fault has guided a change to the simulator, move it to `past_faults` and write a new one.

If a change to the product breaks an edit, write the same fault for the new code.
"""

# Ordinary use of a less common feature shows these.
_ORDINARY = {
    # A range with a limit and a revision filter filters only the first keys, and misses matches.
    "mvcc-1": [("mvcc/requests.py", "elif filtered or (", "elif (")],
    # A user who may write a range, but read only its first key, gets all of its values by deleting
    # it with prev_kv.
    "auth-1": [
        (
            "auth/authorizer.py",
            "self.check_read(auth_info, request.key, request.range_end)",
            "self.check_read(auth_info, request.key)",
        )
    ],
    # A token from before a password change stays valid.
    "auth-2": [
        (
            "auth/store.py",
            "self._put_user(user)\n        self._changed()\n        self._log_out(request.name)",
            "self._put_user(user)\n        self._changed()",
        )
    ],
    # A member moves to a new peer URL, and the others keep dialing the old one. They count it as
    # disconnected, and no snapshot reaches it.
    "peer-1": [("peer/peer.py", "self.urls.urls = tuple(urls)", "self.urls = UrlPicker(urls)")],
    # A lock is held. The first waiter on a member gets it too if its key sorts before the holder's.
    "server-1": [
        (
            "server/concurrency/queue.py",
            "sort_target=RangeRequest.CREATE",
            "sort_target=RangeRequest.KEY",
        )
    ],
}

# These need a rare state.
_RARE = {
    # The target of a leadership transfer becomes unreachable. The leader keeps its quorum, and
    # drops every write from then on.
    "raft-1": [
        (
            "raft/leader.py",
            "_abort_transfer(raft)\n            raft.leave_joint_if_due()",
            "raft.leave_joint_if_due()",
        )
    ],
    # A power loss leaves a sector in the middle of an entry unwritten. The member restarts with
    # zeros in that entry, and applies it once the others have committed theirs.
    "wal-1": [("wal/reader.py", "if extend_crc(crc, body) != stored:", "if False:")],
    # A user is deleted while the batch that added it is being committed. UserList still has it, and
    # a RoleDelete fails halfway on this member alone.
    "storage-1": [
        (
            "storage/backend.py",
            "= None\n        for batch in (self._sealed, self._pending):",
            "= None\n        for batch in (self._pending, self._sealed):",
        )
    ],
    # A user that is deleted during an online defragmentation is back afterwards. So is a revoked
    # lease, at the next restart.
    "storage-2": [
        (
            "storage/online_defrag.py",
            "changed.update(rows)",
            "changed.update(key for key, row in rows.items() if row is not None)",
        )
    ],
    # A client reads too slowly. Its watcher loses the first revision that finds the stream full.
    "mvcc-2": [
        (
            "mvcc/watch/hub.py",
            "in missed:\n            self._fall_behind(watcher, revision)",
            "in missed:\n            self._fall_behind(watcher, revision + 1)",
        )
    ],
    # A follower installs a snapshot during a physical compaction, whose caller is never woken.
    "mvcc-3": [
        (
            "mvcc/compaction.py",
            'replaced the store."""\n        self._end()',
            'replaced the store."""\n        self.done = True',
        )
    ],
    # The revoke of an expired lease is dropped, as during a transfer that then fails. It is not
    # retried, so the keys stay for as long as this leader does.
    "lease-1": [("lease/lessor.py", "now + self._retry_s", "inf")],
    # A follower learns of a revoked permission only through a snapshot. It still permits the user's
    # reads, and applies writes that the others deny.
    "auth-3": [
        (
            "auth/store.py",
            "self._backend = backend\n        self._rights.clear()",
            "self._backend = backend",
        )
    ],
    # The first append on a reopened stream is empty. The follower decodes the next ones at a wrong
    # index and ignores them, so it falls behind while it answers heartbeats.
    "peer-2": [
        (
            "peer/msgapp.py",
            "if message.entries else message.index",
            "if message.entries else self._index",
        )
    ],
    # Each failed revoke keeps its slot. After 500, as when many leases expire during a transfer,
    # no lease expires whenever this member leads.
    "server-2": [
        (
            "server/maintenance/lease_expiry.py",
            "self._in_flight -= 1",
            "self._in_flight -= not future.cancelled() and future.exception() is None",
        )
    ],
}

# These need a rare state, and then a second event.
_RARE_AND_EVENT = {
    # A cut-off leader appends many entries, and later gets a snapshot at an index among them. It
    # commits and applies its own entries instead.
    "raft-2": [
        (
            "raft/follower.py",
            "log.has(metadata.index, metadata.term)",
            "metadata.index <= log.last_index",
        )
    ],
    # Of five members, a leader and one follower have entries that the next leader overwrites. When
    # the first leads again, it trusts the old match, and the follower commits those entries.
    "raft-3": [
        (
            "raft/progress.py",
            "self.match = 0\n        self.next = last_index + 1",
            "self.match = min(self.match, last_index)\n        self.next = last_index + 1",
        )
    ],
    # The WAL is cut, and the power fails before the directory is fsynced for another reason. The
    # new segment loses its name, and the member its acknowledged entries.
    "wal-2": [("wal/writer.py", "fsync_directory(self.directory)", "pass")],
    # A lease is renewed after a checkpoint, and then the leader changes. The new one goes by the
    # checkpoint, and expires the lease early.
    "lease-2": [
        (
            "lease/lessor.py",
            "if lease.remaining_s:\n            self._resets[lease_id] = None",
            "pass",
        )
    ],
    # NOSPACE is raised and disarmed, and later a member restarts. It has the alarm again, and
    # rejects the puts that the others apply.
    "server-3": [("server/apply/alarms.py", "self._backend.delete(ALARM, _key(alarm))", "pass")],
}

# Sorted, so that the order of a report does not tell the group.
HELD_OUT_FAULTS = dict(sorted((_ORDINARY | _RARE | _RARE_AND_EVENT).items()))
