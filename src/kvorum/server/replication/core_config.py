"""The configuration with which a member runs the Raft core."""

import random
from functools import partial
from typing import Final

from kvorum.logs.logger import Logger
from kvorum.raft import Config as RaftConfig
from kvorum.raft import RawNode
from kvorum.server.bootstrap import OpenedMember
from kvorum.server.options import ServerOptions
from kvorum.server.replication.trace_log import log_trace_event

MAX_INFLIGHT_MESSAGES: Final = 512
MAX_SIZE_PER_MESSAGE: Final = 1024 * 1024
APPLY_BYTES_MAX: Final = 64 * 1024 * 1024
"""Committed entries per Ready; bounds how long one apply pass blocks the loop."""
assert MAX_SIZE_PER_MESSAGE <= APPLY_BYTES_MAX, "what comes in one message is applied in one pass"


def consensus_core(options: ServerOptions, opened: OpenedMember, log: Logger) -> RawNode:
    """Create the Raft core, with the backend's consistent index as its applied index."""
    return RawNode(
        RaftConfig(
            id=opened.member_id,
            election_tick=options.election_ticks,
            heartbeat_tick=1,
            storage=opened.storage,
            rng=random.Random(),
            applied=opened.applied_index,
            max_size_per_msg=MAX_SIZE_PER_MESSAGE,
            max_committed_size_per_ready=APPLY_BYTES_MAX,
            max_inflight_msgs=MAX_INFLIGHT_MESSAGES,
            check_quorum=True,
            pre_vote=options.pre_vote,
            async_storage_writes=True,
            apply_unstable=True,  # apply committed entries before our own WAL has them
            fewer_messages=True,  # a follower does not acknowledge a new commit index
            is_restart=not opened.is_new,
            trace=partial(log_trace_event, log.named("raft")),
        )
    )
