"""The read queue alone, and ReadIndex on cores under random message delays."""

from collections import defaultdict, deque
from random import Random

import pytest

from kvorum.proto.raftpb import Message, MessageType
from kvorum.raft import StateRole
from kvorum.raft.membership import Configuration
from kvorum.raft.readonly import READS_MAX, ReadQueue
from tests.support.seeds import seeds
from tests.unit.raft.group import Group, Node, storage_of

THREE = Configuration(voters=frozenset({1, 2, 3}))


def add(queue: ReadQueue, index: int) -> bytes:
    """Queue a read, and return the context of its heartbeat."""
    queue.add(Message(MessageType.READ_INDEX), index)
    context = queue.heartbeat_context()
    assert context is not None
    return context


def confirmed(queue: ReadQueue) -> list[int]:
    return [index for _, index in queue.take_confirmed(THREE)]


def test_echo_confirms_only_reads_queued_before_its_heartbeat() -> None:
    queue = ReadQueue(1)
    first, second, _ = [add(queue, index) for index in (10, 11, 12)]
    assert confirmed(queue) == []
    queue.acknowledge(2, second)
    assert confirmed(queue) == [10, 11]
    queue.acknowledge(3, first)
    queue.acknowledge(3, second)
    assert confirmed(queue) == []
    assert len(queue) == 1


def test_heartbeat_without_pending_reads_has_no_context() -> None:
    queue = ReadQueue(1)
    assert queue.heartbeat_context() is None
    queue.acknowledge(2, add(queue, 10))
    assert confirmed(queue) == [10]
    assert queue.heartbeat_context() is None


@pytest.mark.parametrize("context", [b"\1", b"\xff" * 8, bytes(7) + b"\2", bytes(8) + b"\1"])
def test_echo_of_unsent_context_confirms_nothing(context: bytes) -> None:
    queue = ReadQueue(1)
    add(queue, 10)
    queue.acknowledge(2, context)
    add(queue, 11)
    assert confirmed(queue) == []


def test_queue_at_its_limit_is_full_until_a_read_is_confirmed() -> None:
    queue = ReadQueue(1)
    contexts = [add(queue, index) for index in range(READS_MAX)]
    assert queue.full
    queue.acknowledge(2, contexts[0])
    assert confirmed(queue) == [0]
    assert not queue.full


class DelayedReads:
    """Cores on FIFO links with random delays. Followers retry reads as etcd 3.5.1 does.

    The model needs no leader change: a read is safe only if a quorum has been in the leader's term
    since it began, and the leader has heard so.
    """

    def __init__(self, seed: int) -> None:
        self.rng = rng = Random(seed)
        self.voters = tuple(range(1, rng.choice([3, 4, 5]) + 1))
        self.group = Group(
            [
                Node(storage_of(voters=self.voters), id_, fewer_messages=rng.random() < 0.5)
                for id_ in self.voters
            ]
        )
        self.leader = self.group.elect(1)
        self.now = 0
        self.links: dict[tuple[int, int], deque[tuple[int, Message]]] = defaultdict(deque)
        """The messages in flight, with the time at which each was sent."""
        self.heard = dict.fromkeys(self.voters, 0)
        """When each member sent the newest message that the leader has received."""
        self.began: dict[bytes, int] = {}
        self.waiting: dict[int, bytes] = {}
        self.served = 0

    def step(self) -> None:
        self.now += 1
        self.heard[1] = self.now
        busy = [link for link, messages in self.links.items() if messages]
        choice = self.rng.random()
        if choice < 0.15 or not busy:
            node = self.group[self.rng.choice(self.voters)]
            context = self.waiting.setdefault(node.id, b"%d" % self.now)
            self.began.setdefault(context, self.now)
            node.read_index(context)
        elif choice < 0.17:
            node = self.leader
            node.tick()
        else:
            sent, message = self.links[self.rng.choice(busy)].popleft()
            node = self.group[message.to]
            if node is self.leader:
                self.heard[message.from_] = sent
            node.step(message)
        self._work(node)

    def _work(self, node: Node) -> None:
        node.readies.clear()
        for message in node.work():
            self.links[node.id, message.to].append((self.now, message))
            if message.type == MessageType.READ_INDEX_RESP:
                self._check(message.entries[0].data)
        for context in node.reads():
            if node is self.leader:
                self._check(context)
            if self.waiting.get(node.id) == context:
                del self.waiting[node.id]
                self.served += 1

    def _check(self, context: bytes) -> None:
        witnesses = [id_ for id_, sent in self.heard.items() if sent >= self.began[context]]
        assert len(witnesses) > len(self.voters) // 2, f"only {witnesses} confirm read {context!r}"


@pytest.mark.slow
def test_read_index_with_repeated_contexts_needs_a_quorum_after_the_read_began() -> None:
    for seed in seeds(40):
        run = DelayedReads(seed)
        for _ in range(600):
            run.step()
        assert run.leader.role is StateRole.LEADER
        assert run.served > 0
