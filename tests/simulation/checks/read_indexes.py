"""Checks that a read gets the index of a ReadIndex request that was made after the read began.

The index of an earlier request is stale only if a write has also committed in between.
"""

from collections.abc import Callable
from typing import NamedTuple

from kvorum.server.replication.node import Node
from kvorum.server.replication.read_rounds import IndexWaiter
from tests.simulation.checks.raft_checks import RaftHistory


class _Waiter(NamedTuple):
    on_read_index: Callable[[int], None]
    is_done: Callable[[], bool]


def observe(name: str, node: Node, history: RaftHistory) -> None:
    wait, respond = node.read_index, node.read_rounds.on_response
    answered = b""

    def noted_response(context: bytes, index: int) -> None:
        nonlocal answered
        answered = context
        respond(context, index)

    def checked_wait(waiter: IndexWaiter) -> None:
        earlier_requests = history.reads_count

        def on_read_index(index: int) -> None:
            request = history.reads[answered]
            if request.number <= earlier_requests:
                history.fail("read index", f"{name} serves a later read by {request}")
            waiter.on_read_index(index)

        wait(_Waiter(on_read_index, waiter.is_done))

    node.read_index, node.read_rounds.on_response = checked_wait, noted_response
