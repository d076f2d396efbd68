"""`--force-new-cluster`: turns one member of a lost cluster into a single-member cluster.

Configuration changes that remove every other member are appended to the WAL as committed entries.
They are applied normally, so the WAL and the database stay consistent. No other member may be
running: a remaining quorum would carry on with the same cluster ID.

The whole WAL counts as committed. Stock drops the entries after the last stored commit index, but
after a crash those can include an acknowledged write, because the commit index is only written with
the next entry. A single-member cluster would commit them anyway. The exception is an uncommitted
removal of this member, which would leave no cluster: it is replaced with an empty entry.

Source: etcd server (restartAsStandaloneNode); seen on 3.5.1.
"""

from collections.abc import Iterable

from kvorum.cluster.ids import hex_id
from kvorum.cluster.members import promote_change, remove_change
from kvorum.errors import ConfigError
from kvorum.logs.logger import Logger
from kvorum.proto.raftpb import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    HardState,
)
from kvorum.wal import Wal, WalContents


def force_new_cluster(
    wal: Wal,
    contents: WalContents,
    state: HardState,
    *,
    member_id: int,
    known: ConfState | None,
    applied: int,
    log: Logger,
) -> HardState:
    """Append and fsync the removal entries, add them to `contents`, and return the HardState.

    `known` is the ConfState at `applied`, or None if there is none before the first entry.

    Raises:
        ConfigError: This member is not in its own WAL's membership.
    """
    commit = max(state.commit, applied)
    last = contents.entries[-1].index if contents.entries else commit
    if last > commit:
        log.info(
            "keeping uncommitted WAL entries",
            commit_index_from_wal=commit,
            number_of_kept_entries=last - commit,
        )
    rewritten = _cancel_removal(contents.entries, member_id, commit)
    voters, learners = members_after(known, contents.entries, applied)
    # Their request ID is 0, because no client waits for them.
    changes = [remove_change(0, other) for other in sorted(voters | learners) if other != member_id]
    if member_id in learners:
        changes.insert(0, promote_change(0, member_id))
    elif member_id not in voters:
        raise ConfigError(
            f"--force-new-cluster: member {hex_id(member_id)} is not in the membership recorded "
            "in its own WAL; it was removed, or has not caught up since it was added"
        )
    entries = [
        Entry(
            type=EntryType.CONF_CHANGE,
            term=state.term,
            index=last + number,
            data=change.encode(),
        )
        for number, change in enumerate(changes, start=1)
    ]
    forced = HardState(term=state.term, vote=state.vote, commit=last + len(entries))
    wal.save(forced, rewritten + entries, must_sync=True)
    contents.entries.extend(entries)
    log.info(
        "forcing restart member",
        local_member_id=hex_id(member_id),
        commit_index=forced.commit,
        removed_members=[hex_id(one.node_id) for one in changes if one.node_id != member_id],
    )
    return forced


def _cancel_removal(entries: list[Entry], member_id: int, commit: int) -> list[Entry]:
    """Empty a member's uncommitted removals in place. Return the entries from the first one on."""
    first = len(entries)
    for place, entry in enumerate(entries):
        if entry.index > commit and entry.type == EntryType.CONF_CHANGE and entry.data:
            change = ConfChange.decode(entry.data)
            if (change.type, change.node_id) == (ConfChangeType.REMOVE_NODE, member_id):
                entries[place] = Entry(term=entry.term, index=entry.index)
                first = min(first, place)
    return entries[first:]


def members_after(
    known: ConfState | None, entries: Iterable[Entry], applied: int
) -> tuple[set[int], set[int]]:
    """Return the voters and learners after the last entry."""
    voters = set(known.voters) if known is not None else set()
    learners = set(known.learners) if known is not None else set()
    for entry in entries:
        if entry.index <= applied or entry.type != EntryType.CONF_CHANGE or not entry.data:
            continue
        change = ConfChange.decode(entry.data)
        if change.type == ConfChangeType.UPDATE_NODE:
            continue
        voters.discard(change.node_id)
        learners.discard(change.node_id)
        if change.type == ConfChangeType.ADD_NODE:
            voters.add(change.node_id)
        elif change.type == ConfChangeType.ADD_LEARNER_NODE:
            learners.add(change.node_id)
    return voters, learners
