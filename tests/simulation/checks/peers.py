"""Observes the real peer transport, and checks each Raft message as it is delivered.

A stream must deliver exactly what its writer has accepted, in order. The pipeline may lose a
message, but delivers none twice and none that was not sent. After that check, the faults of
messages act: a message of a stream is dropped, delayed alone, or duplicated.
"""

import asyncio
from collections import defaultdict, deque
from typing import Any, NamedTuple

from kvorum.embed import member as embed
from kvorum.errors import DecodeError
from kvorum.peer import peer as peer_module
from kvorum.peer.http import PeerConnection
from kvorum.peer.messages import MessageDecoder
from kvorum.peer.msgapp import MsgAppDecoder
from kvorum.peer.pipeline import Pipeline
from kvorum.peer.service import PeerService
from kvorum.peer.stream_reader import StreamReader
from kvorum.peer.stream_writer import StreamWriter
from kvorum.proto.raftpb import Message, MessageType
from tests.simulation.situations import situation
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine
lazy from tests.simulation.world.seams import Patches
lazy from tests.simulation.world.tcp import Socket

NOTED_MESSAGES = (MessageType.VOTE, MessageType.VOTE_RESP)

STREAM_FULL = situation("a peer stream has no room for a message")
PIPELINE_FULL = situation("a pipeline has no room for a message")
POSTED_APPEND = situation("an append arrives by pipeline")


def fields_of(message: Message) -> tuple[object, ...]:
    """Return the content of a message, without the help of any codec."""
    one = message
    entries = tuple([(each.type, each.term, each.index, each.data) for each in one.entries])
    position = one.term, one.log_term, one.index, one.commit, one.vote
    verdict = one.reject, one.reject_hint, one.context or b""
    return one.type, one.from_, one.to, position, verdict, entries


class Sent(NamedTuple):
    fields: tuple[object, ...]
    at_s: float
    delays_s: list[float]
    """What each copy is held back for, after it has arrived. Without any, it is dropped."""


class Peers:
    """Attributes:
    streams: what is under way on each stream, by the socket of its reader.
    snapshots: the index and time of the last one received, by the IDs of sender and receiver.
    """

    def __init__(self, sim: Simulation) -> None:
        self._sim, self._kernel, self._network = sim, sim.kernel, sim.network
        self._rng = sim.kernel.rng("messages")
        self.streams: dict[Socket, deque[Sent]] = defaultdict(deque)
        self.snapshots: dict[tuple[int, int], tuple[int, float]] = {}
        self._posted: dict[object, deque[tuple[Machine, float]]] = defaultdict(deque)

    def install(self, patches: Patches) -> None:
        """Have the transport use the subclasses below."""
        for module, name, observed in (
            (peer_module, "StreamWriter", _Writer),
            (peer_module, "StreamReader", _Reader),
            (peer_module, "Pipeline", _Pipeline),
            (embed, "PeerService", _Service),
        ):
            patches.set(module, name, type(name, (observed,), {"peers": self}))
        for decoder in (MessageDecoder, MsgAppDecoder):
            patches.set(decoder, "feed", self._in_pieces(decoder.feed))

    def _in_pieces(self, feed: Any) -> Any:
        """Split what a reader gets: it joins most of TCP's pieces again. No stream is malformed."""
        rng = self._kernel.rng("pieces")

        def checked_feed(decoder: Any, data: bytes) -> list[Message]:
            try:
                if len(data) > 1 and rng.random() < self._sim.settings.splitting:
                    at = rng.randrange(1, len(data))
                    return feed(decoder, data[:at]) + checked_feed(decoder, data[at:])
                return feed(decoder, data)
            except DecodeError as error:
                detail = f"{self.machine} cannot decode a stream: {error}"
                self._kernel.check(False, "transport", detail.__str__)
                raise

        return checked_feed

    @property
    def machine(self) -> Machine:
        return self._kernel.thread.process.host

    def check(self, condition: object, problem: str, message: Message) -> None:
        if not condition:
            self._kernel.check(False, "transport", lambda: f"{self.machine} {problem}: {message}")

    # Sending.

    def announce(self, machine: Machine, message: Message) -> None:
        """Run the hooks for a message that Raft hands to the transport."""
        if message.type in NOTED_MESSAGES:
            self._note_vote(machine, message)
        machine.on_send(message)
        self._network.on_message(machine, message)
        self._network.on_event(machine, f"sends {message.type}")

    def _note_vote(self, machine: Machine, message: Message) -> None:
        peer = machine.server.transport.peer(message.to)
        receiver = peer and self._network.machines.get(peer.urls.pick())
        if message.type == MessageType.VOTE_RESP:
            detail = "rejected" if message.reject else "granted"
        else:
            detail = f"with entry {message.index} of term {message.log_term}"
        kind = MessageType(message.type).name
        self._kernel.note(machine.name, "=>", receiver, f"{kind} in term {message.term}, {detail}")

    def written(self, socket: Socket, message: Message) -> None:
        reader = socket.peer
        delays_s = self._draw_delays(socket.host, reader.host, message)
        self.streams[reader].append(Sent(fields_of(message), self._kernel.now, delays_s))

    def _draw_delays(self, sender: Machine, receiver: Machine, message: Message) -> list[float]:
        rng, delays_s = self._rng, [0.0]
        for one in self._network.between(sender, receiver) if self._network.impairments else ():
            if rng.random() < one.loss:
                return []
            # No transport sends a proposal twice. It would be applied twice, as in stock.
            if rng.random() < one.duplication and message.type != MessageType.PROP:
                delays_s.append(rng.random() * one.delay_s)
            if rng.random() < one.reordering:
                delays_s[0] += rng.random() * one.delay_s
        return delays_s

    def posted(self, message: Message) -> None:
        self._posted[fields_of(message)].append((self.machine, self._kernel.now))

    # Receiving.

    def take_streamed(self, socket: Socket, message: Message) -> Sent:
        expected = self.streams[socket]
        self.check(expected, "reads a message that was not sent", message)
        sent = expected.popleft()
        if sent.fields != fields_of(message):
            self.check(False, f"was sent {sent.fields}, but reads", message)
        return sent

    def take_posted(self, message: Message) -> None:
        copies = self._posted[fields_of(message)]
        self.check(copies, "is posted a message that was not sent, or not as often", message)
        sender, sent_s = copies[
            -1
        ]  # equal ones cannot be told apart: it was sent then at the latest
        copies.popleft()
        if message.entries and message.type == MessageType.APP:
            self._kernel.reach(POSTED_APPEND, self.machine)
        self.hear(sender, message, sent_s)

    def hear(self, sender: Machine, message: Message, sent_s: float) -> None:
        self.machine.note_heard(sender, sent_s)
        self.machine.on_receive(sender, message, sent_s)


class _Writer(StreamWriter):
    peers: Peers

    def __init__(self, exchange: Any, *arguments: Any) -> None:
        self.transport = exchange._connection._transport
        self.socket: Socket = self.transport.socket
        super().__init__(exchange, *arguments)

    def send(self, message: Message) -> bool:
        peers, transport = self.peers, self.transport
        unsent_bytes, bytes_max = transport.get_write_buffer_size(), self.bytes_max
        is_taken = super().send(message)
        if is_taken:
            is_within = unsent_bytes <= max(bytes_max, transport._high_bytes)
            peers.check(is_within, "overfills a stream", message)
            peers.written(self.socket, message)
            peers.machine.outbox.taken.append(message)
        else:
            peers.check(unsent_bytes > bytes_max, "drops despite room in the stream", message)
            peers.machine.kernel.reach(STREAM_FULL, peers.machine)
        return is_taken

    @property
    def bytes_max(self) -> int:
        return self._options.limits.stream_bytes_max


class _Reader(StreamReader):
    peers: Peers

    def __init__(self, *arguments: Any, process: Any, **keywords: Any) -> None:
        super().__init__(*arguments, process=self._take, **keywords)
        self._pass_on = process

    async def _read(self, connection: PeerConnection) -> None:
        machine, self._connection = self.peers.machine, connection
        member = machine.server.state.cluster.member(self._peer_id)
        machine.kernel.check(
            (member is not None and connection.url in member.peer_urls)
            or machine.server.failed.done(),  # a full disk may have stopped it within a removal
            "transport",
            lambda: f"{machine} dials {connection.url} for {member}",
        )
        await super()._read(connection)

    def _take(self, message: Message) -> None:
        socket = self._connection._writer.transport.socket
        sent, sender = self.peers.take_streamed(socket, message), socket.peer.host
        for delay_s in sent.delays_s[::-1]:  # the original goes last: Raft may change it
            if delay_s:
                copy = Message.decode(message.encode())
                asyncio.get_running_loop().call_later(delay_s, self._step, sender, copy, sent.at_s)
            else:
                self._step(sender, message, sent.at_s)

    def _step(self, sender: Machine, message: Message, sent_s: float) -> None:
        if not self._is_stopped:
            self.peers.hear(sender, message, sent_s)
            self._pass_on(message)


class _Pipeline(Pipeline):
    peers: Peers

    def __init__(self, *arguments: Any, done: Any, **keywords: Any) -> None:
        def checked_done(error: Exception | None) -> None:
            machine = self.peers.machine
            reports = len(machine.outbox.unreachable)
            done(error)
            is_told = error is None or len(machine.outbox.unreachable) > reports
            machine.kernel.check(is_told, "transport", lambda: f"{machine} hides {error} from Raft")

        is_bypass = done is peer_module._ignore  # that of the heartbeat thread
        super().__init__(*arguments, done=done if is_bypass else checked_done, **keywords)

    def send(self, message: Message) -> bool:
        peers, limits, queued = self.peers, self._options.limits, self._queue.qsize()
        before = sum(not task.done() for task in self._tasks)
        is_taken = super().send(message)
        peers.check(is_taken == (queued < limits.pipeline_count_max), "misjudges a queue", message)
        working = sum(not task.done() for task in self._tasks)
        wanted = min(before + is_taken, limits.pipeline_connections)
        peers.check(0 < working == wanted, f"has {working} posters, not {wanted}", message)
        if is_taken:
            peers.posted(message)
            peers.machine.outbox.taken.append(message)
        else:
            peers.machine.kernel.reach(PIPELINE_FULL)
        return is_taken


class _Service(PeerService):
    peers: Peers

    def _process(self, message: Message) -> Any:
        self.peers.take_posted(message)
        return super()._process(message)
