"""The configuration of a Raft node."""

from dataclasses import dataclass
from typing import Final, Protocol

from kvorum.errors import ConfigError
from kvorum.raft.sizes import NO_LIMIT
from kvorum.raft.storage import Storage
from kvorum.raft.trace import Trace

NO_MEMBER: Final = 0
"""The ID of no member."""

APPEND_THREAD: Final = 2**64 - 1
"""The target of MsgStorageAppend and the sender of MsgStorageAppendResp."""

APPLY_THREAD: Final = 2**64 - 2
"""The target of MsgStorageApply and the sender of MsgStorageApplyResp."""

MIB: Final = 1024 * 1024


class Rng(Protocol):
    """The core's source of randomness, such as `random.Random`."""

    def randrange(self, start: int, stop: int, /) -> int:
        """Return a number in `[start, stop)`."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """Identity, timing, limits and options of one member.

    Attributes:
        id: this member's ID; neither 0 nor that of a local thread.
        election_tick: the election timeout in ticks. The actual one is drawn from `[election_tick,
            2 * election_tick)`.
        heartbeat_tick: the heartbeat interval in ticks; less than `election_tick`.
        storage: the stable storage.
        rng: draws the election timeouts.
        applied: the applied index; entries up to it are not delivered again.
        max_size_per_msg: encoded bytes of entries in one MsgApp. At least one entry is sent.
        max_committed_size_per_ready: encoded bytes of committed entries being applied; None means
            `max_size_per_msg`.
        max_uncommitted_entries_size: uncommitted payload bytes beyond which a leader drops
            proposals. One proposal is always accepted if none is pending.
        max_inflight_msgs: unacknowledged MsgApps with entries, per peer.
        max_inflight_bytes: their payload bytes; at least `max_size_per_msg`. The last message may
            exceed it.
        check_quorum: a leader steps down after an election timeout without a quorum, and followers
            ignore votes while they hear a leader.
        pre_vote: check that an election can be won before incrementing the term.
        read_only_lease_based: serve reads from the leader's lease instead of a heartbeat round.
            Depends on clocks; needs `check_quorum`.
        disable_proposal_forwarding: a follower drops proposals instead of forwarding them.
        async_storage_writes: request storage writes and applies by messages (see `ready`).
        apply_unstable: with those, deliver committed entries before the local write has ended. The
            state machine must then persist nothing of them until it has.
        fewer_messages: a follower does not acknowledge a new commit index, and its MsgReadIndex
            counts as its heartbeat response (see `readonly`). Peers need not set it.
        is_restart: the member may have heard a leader just before it stopped. With `check_quorum`
            it ignores votes for its first election timeout, as it would have without the restart.
        step_down_on_removal: a leader that is removed or demoted becomes a follower.
        disable_conf_change_validation: append every configuration change.
        trace: receives trace events.

    Raises:
        ConfigError: a value is invalid.
    """

    id: int
    election_tick: int
    heartbeat_tick: int
    storage: Storage
    rng: Rng
    applied: int = 0
    max_size_per_msg: int = MIB
    max_committed_size_per_ready: int | None = None
    max_uncommitted_entries_size: int = NO_LIMIT
    max_inflight_msgs: int = 512
    max_inflight_bytes: int = NO_LIMIT
    check_quorum: bool = False
    pre_vote: bool = False
    read_only_lease_based: bool = False
    disable_proposal_forwarding: bool = False
    async_storage_writes: bool = False
    apply_unstable: bool = False
    fewer_messages: bool = False
    is_restart: bool = False
    step_down_on_removal: bool = False
    disable_conf_change_validation: bool = False
    trace: Trace | None = None

    def __post_init__(self) -> None:
        if not 0 < self.id < APPLY_THREAD:
            raise ConfigError(f"raft: id {self.id} is not one a member can have")
        if self.heartbeat_tick <= 0:
            raise ConfigError(f"raft: heartbeat_tick {self.heartbeat_tick} must be above 0")
        if self.election_tick <= self.heartbeat_tick:
            raise ConfigError(
                f"raft: election_tick {self.election_tick} must be above "
                f"heartbeat_tick {self.heartbeat_tick}"
            )
        if self.max_uncommitted_entries_size <= 0:
            raise ConfigError(
                f"raft: max_uncommitted_entries_size {self.max_uncommitted_entries_size} "
                "must be above 0"
            )
        if self.max_inflight_msgs <= 0:
            raise ConfigError(f"raft: max_inflight_msgs {self.max_inflight_msgs} must be above 0")
        if self.max_inflight_bytes < self.max_size_per_msg:
            raise ConfigError(
                f"raft: max_inflight_bytes {self.max_inflight_bytes} must not be below "
                f"max_size_per_msg {self.max_size_per_msg}"
            )
        if self.read_only_lease_based and not self.check_quorum:
            raise ConfigError("raft: read_only_lease_based needs check_quorum")

    @property
    def apply_bytes_max(self) -> int:
        """The limit on the bytes of committed entries being applied."""
        limit = self.max_committed_size_per_ready
        # 0 means one entry at a time, as for messages. The log would never get below that limit.
        return max(1, self.max_size_per_msg if limit is None else limit)
