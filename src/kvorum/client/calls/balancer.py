"""Sends requests only to endpoints that are ready, as etcd's Go client does.

An endpoint is ready if it has a connection whose server has sent its HTTP/2 preface (`greeted_s`)
since the endpoint last failed. An older connection proves nothing: a hung member's stays open.

A request passes over the endpoints that are not ready, and starts their dials in the background.
So an idle client dials nothing, and needs no task or timer. A request waits for a dial only if no
endpoint is ready, and then takes the first that answers.
"""

import asyncio
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Final

from kvorum.client.background import stop
from kvorum.client.calls.channels import Channels
from kvorum.client.calls.connection import Connection
from kvorum.client.calls.endpoint import Endpoint, EndpointRing
from kvorum.client.calls.retry import Deadline
from kvorum.client.calls.status import CLOSED
from kvorum.client.errors import ConnectionFailedError
from kvorum.errors import WireError

REDIAL_PAUSE_S: Final = 3.0
"""The pause before a background dial, after a failure or another such dial.

A member that is cut off from its peers accepts every dial, so this also limits how often it is
given a request.
"""
HEAD_START_S: Final = 0.1
"""How long one endpoint is dialed alone, so that a short-lived client opens one connection."""


class Balancer:
    """Chooses among the endpoints of `ring`. Only `connect` must run on the event loop."""

    def __init__(self, ring: EndpointRing, channels: Channels) -> None:
        self._ring, self._channels = ring, channels
        self._dialed_s: dict[str, float] = {}
        """The start of each endpoint's last background dial."""

    def ready(self, loop: asyncio.AbstractEventLoop, endpoint: Endpoint) -> Connection | None:
        """Return the endpoint's connection if the endpoint is ready."""
        connection, failures = self._channels.established(loop, endpoint), self._ring.failed_s
        if connection is not None and failures:
            if connection.greeted_s <= failures.get(endpoint.text, -inf):
                return None
            failures.pop(endpoint.text, None)
        return connection

    def choose(self, loop: asyncio.AbstractEventLoop, first: Endpoint) -> Endpoint:
        """Return the first ready endpoint from `first` on, or else the least recently failed."""
        ring = self._ring
        if len(ring.endpoints) == 1 or self.ready(loop, first):
            return first
        order = ring.starting_at(first)
        chosen = next((endpoint for endpoint in order if self.ready(loop, endpoint)), None)
        if chosen is None:
            chosen = min(order, key=lambda endpoint: ring.failed_s.get(endpoint.text, -inf))
        else:
            for skipped in order[: order.index(chosen)]:
                self._dial_if_due(loop, skipped)
        ring.pass_turn(first, chosen)
        return chosen

    def _dial_if_due(self, loop: asyncio.AbstractEventLoop, endpoint: Endpoint) -> None:
        text, now_s = endpoint.text, monotonic()
        last_s = max(self._ring.failed_s.get(text, -inf), self._dialed_s.get(text, -inf))
        if now_s >= last_s + REDIAL_PAUSE_S:
            self._dialed_s[text] = now_s
            with suppress(RuntimeError):  # the loop is closed, which the request will report
                loop.call_soon_threadsafe(self._dial, endpoint)

    def _dial(self, endpoint: Endpoint) -> None:
        """Start a dial, unless one is in progress or the endpoint is ready."""
        if not self.ready(asyncio.get_running_loop(), endpoint):
            self._channels.redial(endpoint)
            with suppress(WireError):  # the address is invalid, or the client is closed
                self._channels.get(endpoint)

    async def connect(self, chosen: Endpoint, deadline: Deadline) -> Endpoint:
        """Return `chosen` once it is connected, or another endpoint that is connected sooner.

        Raises:
            ConnectionFailedError: `chosen` cannot be reached. Nothing has been sent.
            ClientClosedError
        """
        connection = self.ready(asyncio.get_running_loop(), chosen)
        if connection is None:
            return await self._race(chosen, deadline)
        if connection.may_be_stale:  # the server may have closed it, unnoticed by the loop
            await connection.catch_up()
            if connection.http2.is_draining and not self._channels.closed:
                raise ConnectionFailedError(connection.http2.problem or CLOSED, chosen.text)
        return chosen

    async def _race(self, chosen: Endpoint, deadline: Deadline) -> Endpoint:
        """Dial `chosen`, and after a head start the others too. Return the first to connect."""
        left_s = deadline.left_s()
        head_start_s = HEAD_START_S if left_s is None else min(HEAD_START_S, left_s / 4)
        self._dial(chosen)
        own = asyncio.create_task(self._channels.connect(chosen, deadline))
        dials = [own]
        try:
            await asyncio.wait(dials, timeout=head_start_s)
            if not own.done():
                for rival in self._dial_rivals(chosen):
                    dials.append(asyncio.create_task(self._channels.connect(rival, deadline)))
            while not own.done():
                running = [dial for dial in dials if not dial.done()]
                await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                for dial in running:  # a tie goes to the first in the list of endpoints
                    if dial.done() and not own.done() and dial.exception() is None:
                        self._ring.pass_turn(chosen, dial.result().endpoint)
                        self._ring.failed(chosen)  # until its dial succeeds
                        return dial.result().endpoint
            return own.result().endpoint
        finally:
            await stop(*dials)

    def _dial_rivals(self, chosen: Endpoint) -> list[Endpoint]:
        """Dial the other endpoints, and return those that may serve instead of `chosen`.

        An endpoint that has a connection but is not ready has just refused a request, for example
        for lack of a leader. Its connection is too new to be replaced, so it would win every race
        at once, only to refuse again. It therefore takes part only if `chosen` has failed too.
        """
        loop, rivals = asyncio.get_running_loop(), []
        for rival in self._ring.endpoints:
            if rival.text != chosen.text:
                self._dial(rival)
                has_refused = self._channels.established(loop, rival) != self.ready(loop, rival)
                if not has_refused or chosen.text in self._ring.failed_s:
                    rivals.append(rival)
        return rivals
