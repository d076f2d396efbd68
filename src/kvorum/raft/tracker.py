"""The progress tracker: the configuration, each member's progress, and the votes.

Invariants
    T1  exactly the members of the configuration have a progress
    T2  `peers` are the progresses of the others, by ascending ID
"""

from kvorum.raft.inflights import Inflights
from kvorum.raft.membership import Configuration
from kvorum.raft.progress import Progress
from kvorum.raft.quorum import VoteResult


class Tracker:
    """Tracks the configuration, replication progress and the current election's votes."""

    __slots__ = (
        "_inflight_bytes_max",
        "_inflight_count_max",
        "_only_voter",
        "_own",
        "_self_id",
        "config",
        "is_singleton",
        "peers",
        "progress",
        "votes",
    )

    def __init__(self, self_id: int, inflight_count_max: int, inflight_bytes_max: int) -> None:
        self._self_id = self_id
        self._inflight_count_max = inflight_count_max
        self._inflight_bytes_max = inflight_bytes_max
        self.config = Configuration()
        self.progress: dict[int, Progress] = {}
        self.peers: list[tuple[int, Progress]] = []
        self.votes: dict[int, bool] = {}
        self._only_voter: Progress | None = None
        self._own: Progress | None = None
        self.is_singleton = False
        """Whether this member alone is a quorum.

        A removed leader with one remaining voter is not: it needs that voter.
        """

    def install(self, config: Configuration, last_index: int) -> None:
        """Switch to a configuration, keeping the progress of members that stay.

        A new member is probed from `last_index`, the end of the leader's log: backing up by its
        hints is cheaper than sending entries that it may have.
        """
        progress = {}
        for member in sorted(config.members):
            known = self.progress.get(member)
            if known is None:
                known = Progress(
                    max(last_index, 1),
                    Inflights(self._inflight_count_max, self._inflight_bytes_max),
                    is_learner=False,
                    # It cannot have responded yet, which must not depose the leader.
                    recent_active=True,
                )
            known.is_learner = member in config.learners
            progress[member] = known
        self.config, self.progress = config, progress
        self.peers = [(id_, known) for id_, known in progress.items() if id_ != self._self_id]
        self._own = progress.get(self._self_id)
        self._only_voter = None
        if not config.is_joint and len(config.voters) == 1:
            self._only_voter = progress[next(iter(config.voters))]
        self.is_singleton = self._only_voter is not None and self._only_voter is self._own

    def restart(self, last_index: int) -> None:
        """Reset progress and votes for a new term."""
        self.votes = {}
        for member, progress in self.progress.items():
            progress.restart(last_index)
            if member == self._self_id:
                progress.match = last_index

    def committed_index(self) -> int:
        """Return the highest index that a quorum has."""
        if self._only_voter is not None:
            return self._only_voter.match
        return self.config.committed({id_: known.match for id_, known in self.progress.items()})

    def quorum_active(self) -> bool:
        """Return whether a quorum, this member included, was active since the last call."""
        active = {id_: known.recent_active for id_, known in self.progress.items()}
        if self._self_id in active:
            active[self._self_id] = True
        for _, known in self.peers:
            known.recent_active = False
        return self.config.vote_result(active) is VoteResult.WON

    def record_vote(self, voter: int, granted: bool) -> None:
        """Record a vote. A voter's first one counts."""
        self.votes.setdefault(voter, granted)

    def tally(self) -> tuple[int, int, VoteResult]:
        """Return the votes granted, the votes rejected, and the result."""
        counted = [self.votes[voter] for voter in self.config.all_voters if voter in self.votes]
        granted = sum(counted)
        return granted, len(counted) - granted, self.config.vote_result(self.votes)
