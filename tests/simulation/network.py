"""The network between members, below the real peer transport and peer service.

HTTP requests (pipeline, snapshots, the peer API) are carried whole or in chunks. Streams are
carried message by message, so that each can be delayed, lost, duplicated or reordered.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from kvorum.peer.http import PeerHttpError, PeerResponse
from kvorum.peer.options import ONE_AT_A_TIME
from kvorum.peer.peer import Peer, Remote
from kvorum.peer.pipeline import Pipeline
from kvorum.proto.raftpb import Message, MessageType
from kvorum.rpc.http.messages import HttpRequest, HttpResponse
from tests.simulation.kernel import Kernel, around

if TYPE_CHECKING:
    from tests.simulation.machine import Machine

SILENCE_S = 5.0
"""A stream or request that hears nothing is closed after this time."""
NOTED_MESSAGES = (MessageType.VOTE, MessageType.VOTE_RESP)


@dataclass(eq=False)
class Impairment:
    """What happens to the traffic from each of `senders` to each of `receivers`."""

    senders: Collection[Machine]
    receivers: Collection[Machine]
    loss: float = 0.0
    duplication: float = 0.0
    delay_s: float = 0.0
    reordering: float = 0.0
    """The share of stream messages that are delayed alone. If 0, all are delayed, in order."""
    held_until_s: float = 0.0


class Network:
    def __init__(
        self, kernel: Kernel, latency_s: float, on_event: Callable[[Machine, str], None]
    ) -> None:
        self.kernel = kernel
        self.on_event = on_event
        self.latency_s = latency_s
        self.machines: dict[str, Machine] = {}
        """By peer URL."""
        self.impairments: list[Impairment] = []
        self.on_message: Callable[[Machine, Message], object] = lambda sender, message: None
        self._rng = kernel.rng("network")
        self._last_s: dict[object, float] = {}

    def between(self, sender: Machine, receiver: Machine) -> list[Impairment]:
        return [
            one for one in self.impairments if sender in one.senders and receiver in one.receivers
        ]

    def is_cut(self, sender: Machine, receiver: Machine) -> bool:
        now_s = self.kernel.now
        return any(
            one.loss == 1 or one.held_until_s > now_s for one in self.between(sender, receiver)
        )

    def arrivals(self, sender: Machine, receiver: Machine, channel: object) -> list[float]:
        """Return the delay of each copy of a message. A channel keeps the order of its own."""
        rng, now_s = self._rng, self.kernel.now
        at_s = now_s + around(rng, self.latency_s)
        late_s, copies_s = 0.0, []
        for one in self.between(sender, receiver) if self.impairments else ():
            if rng.random() < one.loss:
                return []
            if rng.random() < one.duplication:
                copies_s.append(rng.random() * one.delay_s)
            if not one.reordering:
                at_s = max(at_s + rng.random() * one.delay_s, one.held_until_s)
            elif rng.random() < one.reordering:
                late_s += rng.random() * one.delay_s
        at_s = self._last_s[channel] = max(at_s, self._last_s.get(channel, 0) + 1e-7)
        return [at_s - now_s + extra_s for extra_s in (late_s, *copies_s)]


class StreamPeer(Peer):
    """A `Peer` with simulated streams. Without them it uses its real pipeline."""

    def __init__(self, network: Network, member_id: int, urls: Sequence[str], *parts: Any) -> None:
        Remote.__init__(self, member_id, urls, *parts)
        limited = replace(self._options, limits=ONE_AT_A_TIME)
        self.bypass = Pipeline(self.urls, limited, removed=lambda: None, done=lambda _: None)
        self.disconnects = 0
        self.active_since = None
        self._logged_ignored = set()
        self._network = network
        self._machine: Machine = network.kernel.thread.process.host
        self._other: StreamPeer | None = None
        """The other end of the streams, while they are open."""
        self._is_stopped = False
        self._heard_s = self._was_heard_s = 0.0
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(network.latency_s, self._poll)

    def stop(self) -> None:
        Remote.stop(self)
        self._is_stopped = True
        self._timer.cancel()

    def flush(self) -> None:
        """Do nothing: no stream has a buffer."""

    def send(self, message: Message) -> None:
        if message.type in NOTED_MESSAGES:
            self._note(message)
        self._machine.on_send(message)
        self._network.on_message(self._machine, message)
        self._network.on_event(self._machine, f"sends {message.type}")
        super().send(message)

    def _note(self, message: Message) -> None:
        receiver = self._network.machines[self.urls.pick()]
        if message.type == MessageType.VOTE_RESP:
            detail = "rejected" if message.reject else "granted"
        else:
            detail = f"with entry {message.index} of term {message.log_term}"
        kind = MessageType(message.type).name
        self._network.kernel.note(
            self._machine.name, "=>", receiver, f"{kind} in term {message.term}, {detail}"
        )

    def _take(self, message: Message) -> bool:
        other, network = self._other, self._network
        if other is None:
            return self.pipeline.send(message)
        sent, kind = (message.encode(), self._machine, network.kernel.now), message.type
        delays_s = network.arrivals(self._machine, other._machine, (self, kind == MessageType.APP))
        # No transport sends a proposal twice. It would be applied twice, as in stock.
        for delay_s in delays_s[:1] if kind == MessageType.PROP else delays_s:
            network.kernel.after(delay_s, other._loop.call_soon, other._receive, *sent)
        return True

    def _receive(self, data: bytes, sender: Machine, sent_s: float) -> None:
        if not self._is_stopped:
            self._machine.note_heard(sender, sent_s)
            self._process(Message.decode(data))

    def poll_soon(self) -> None:
        self._loop.call_soon(self._poll)

    def _poll(self) -> None:
        """Open or close the streams, as a reader that dials or times out would."""
        self._timer.cancel()
        if self._is_stopped:
            return
        network, own, now_s = self._network, self._machine, self._network.kernel.now
        target = network.machines[self.urls.pick()]
        is_silent = not target.is_powered or target.is_paused
        hears = not (is_silent or network.is_cut(target, own))
        is_heard = not (is_silent or network.is_cut(own, target))
        other = self._other_end(target)
        answers = hears and is_heard and target.peer_service is not None
        if answers and target.server.raft_api.is_removed(self._options.member_id):
            self._port.removed_from_cluster()
        if hears:
            self._heard_s = now_s
        if is_heard:
            self._was_heard_s = now_s
        if (hears and other is None) or now_s - self._heard_s > SILENCE_S:
            self._set_inactive("a stream is down")
        elif hears and is_heard and self.active_since is None:
            self.active_since = self._loop.time()
        if hears and is_heard:
            self._other = other
        elif now_s - self._was_heard_s > SILENCE_S or (hears and other is None):
            self._other = None
        pause_s = 0.1 if self._other is None else 1.0
        self._timer = self._loop.call_later(pause_s, self._poll)

    def _other_end(self, target: Machine) -> StreamPeer | None:
        if target.peer_service is None or target.server.member_id != self.id:
            return None
        return target.server.transport.peer(self._options.member_id)


class Connection:
    """A `PeerConnection`, for requests. Each request has a connection of its own."""

    is_usable = False

    def __init__(
        self,
        network: Network,
        url: str,
        *,
        io_timeout_s: float,
        response_timeout_s: float | None,
        **_: object,
    ) -> None:
        self.url = url
        self._network = network
        self._timeout_s = response_timeout_s or io_timeout_s

    def close(self) -> None:
        """Do nothing."""

    async def request(
        self,
        method: str,
        path: str,
        headers: Sequence[tuple[str, str]] = (),
        body: bytes | AsyncIterator[bytes] = b"",
    ) -> PeerResponse:
        fields = tuple((name.lower().encode(), value.encode()) for name, value in headers)
        exchange = _Exchange(self._network, self.url, HttpRequest(method, path, fields))
        try:
            if not isinstance(body, bytes):
                async for chunk in body:
                    exchange.upload(chunk, ended=False)
                    await asyncio.sleep(self._network.latency_s)
                    if exchange.response.done():
                        break
                body = b""
            exchange.upload(body, ended=True)
            async with asyncio.timeout(self._timeout_s):
                response = await exchange.response
        except TimeoutError as error:
            raise PeerHttpError(f"{self.url}: i/o timeout") from error
        finally:
            exchange.hang_up()
        if isinstance(response, str):
            raise PeerHttpError(f"{self.url}: {response}")
        return response


class _Exchange:
    """One request, from both ends. Once a part is lost, so is the rest."""

    common: tuple[tuple[str, str], ...] = ()

    def __init__(self, network: Network, url: str, request: HttpRequest) -> None:
        self._network, self._kernel, self._request = network, network.kernel, request
        self._client = network.kernel.thread.process
        self._loop = asyncio.get_running_loop()
        self._target = network.machines[url]
        self._server: Any = None
        """The event loop that has accepted it."""
        self._receiver: Any = None
        self._is_broken = self._is_answered = False
        self.response: asyncio.Future[PeerResponse | str] = self._loop.create_future()
        self._client.resources[self] = self.hang_up

    def _carry(self, sender: Machine, receiver: Machine, *callback: Any) -> None:
        if self._is_broken:
            return
        network = self._network
        delays_s = network.arrivals(sender, receiver, (self, sender))
        if delays_s and sender.is_powered and receiver.is_powered:
            at_s = network._last_s[self, sender]  # TCP neither reorders nor duplicates
            self._kernel.after(at_s - self._kernel.now, *callback)
        else:
            self._is_broken = True
            self._kernel.after(SILENCE_S, self._settle, "i/o timeout")

    def _settle(self, response: PeerResponse | str) -> None:
        self._loop.call_soon(lambda: self.response.done() or self.response.set_result(response))

    # The client.

    def upload(self, chunk: bytes, *, ended: bool) -> None:
        self._carry(self._client.host, self._target, self._arrive, chunk, ended)

    def hang_up(self) -> None:
        self._client.resources.pop(self, None)
        if not self._is_answered:
            self._carry(self._client.host, self._target, self._cancel)

    # The server.

    def _arrive(self, chunk: bytes, ended: bool) -> None:
        self._target.note_heard(self._client.host, self._kernel.now)  # sent then at the latest
        if self._server is None and not self._is_answered:
            if not self._target.is_listening:
                return self._answer("connection refused")
            self._server = self._target.loop
            self._target.connections[self] = lambda: self._answer("EOF")
        if not self._is_answered:
            self._server.call_soon(self._receive, chunk, ended)
        return None

    def _receive(self, chunk: bytes, ended: bool) -> None:
        if self._is_answered:
            return
        if self._receiver is None:
            if self._target.peer_service is None:
                self.respond(HttpResponse(503, b"the member has not been started yet\n"))
                return
            self._receiver = self._target.peer_service.open(self._request, self)
            self._target.connections[self] = self._reset
        self._receiver.data(chunk, ended)

    def _reset(self) -> None:
        self._cancel()
        self._answer("EOF")

    def _cancel(self) -> None:
        if self._receiver is not None and not self._is_answered:
            self._server.call_soon(self._receiver.cancelled)

    def _answer(self, response: PeerResponse | str) -> None:
        if not self._is_answered:
            self._is_answered = True
            self._target.connections.pop(self, None)
            self._carry(self._target, self._client.host, self._settle, response)

    def respond(self, response: HttpResponse) -> None:
        headers = {name.lower(): value for name, value in (*self.common, *response.headers)}
        self._answer(PeerResponse(response.status, headers, response.body))

    def disable_timeout(self) -> None:
        """Do nothing."""

    def set_read_paused(self, held: bool) -> None:
        """Do nothing: the buffers have no limit."""
