"""The links between hosts: how long a packet takes, and which get lost. `tcp` runs on them."""

import itertools
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

from kvorum.proto.raftpb import Message
from tests.simulation.world.kernel import Kernel, around
lazy from tests.simulation.settings import Settings
lazy from tests.simulation.world.machine import Machine
lazy from tests.simulation.world.tcp import ListeningSocket, Socket

Host = Any
"""A `Machine`, or what clients run on. It has `is_powered`."""


@dataclass(eq=False)
class Impairment:
    """What happens to the traffic from each of `senders` to each of `receivers`.

    TCP repairs what happens to packets. So loss, duplication and reordering are also applied to
    the Raft messages of streams (`peers`), as Raft must tolerate them.
    """

    senders: Collection[Host]
    receivers: Collection[Host]
    loss: float = 0.0
    duplication: float = 0.0
    delay_s: float = 0.0
    reordering: float = 0.0
    """The share of stream messages that are delayed alone. If 0, all are delayed, in order."""
    held_until_s: float = 0.0


class Network:
    """Attributes:
    machines: by each of their peer URLs.
    hosts: by IP address.
    sockets: the open ends of all connections.
    disturbed_s: until when a fault has affected the packets from one host to another.
    """

    def __init__(
        self, kernel: Kernel, settings: Settings, on_event: Callable[[Machine, str], None]
    ) -> None:
        self.kernel = kernel
        self.on_event = on_event
        self.latency_s = settings.network_latency_s
        self.window_bytes, self.splitting = settings.window_bytes, settings.splitting
        self.machines: dict[str, Machine] = {}
        self.hosts: dict[str, Host] = {}
        self.listeners: dict[tuple[str, int], ListeningSocket] = {}
        self.sockets: dict[Socket, None] = {}
        self.impairments: list[Impairment] = []
        self.disturbed_s: dict[tuple[Host, Host], float] = {}
        self.on_message: Callable[[Machine, Message], object] = lambda sender, message: None
        self.rng = kernel.rng("network")
        self.next_port = itertools.count(32_768).__next__

    def connect(self, machine: Machine) -> None:
        self.machines |= dict.fromkeys(machine.urls, machine)
        self.hosts |= dict.fromkeys(machine.addresses, machine)

    def between(self, sender: Host, receiver: Host) -> list[Impairment]:
        return [
            one for one in self.impairments if sender in one.senders and receiver in one.receivers
        ]

    def is_cut(self, sender: Host, receiver: Host) -> bool:
        now_s = self.kernel.now
        return any(
            one.loss == 1 or one.held_until_s > now_s for one in self.between(sender, receiver)
        )

    def transit_s(self, sender: Host, receiver: Host) -> float | None:
        """Return how long a packet takes that is sent now, or None if it is lost."""
        rng, now_s = self.rng, self.kernel.now
        if not (sender.is_powered and receiver.is_powered):
            return None
        delay_s = around(rng, self.latency_s)
        for one in self.between(sender, receiver) if self.impairments else ():
            if not one.reordering:
                delay_s = max(delay_s + rng.random() * one.delay_s, one.held_until_s - now_s)
            self.note_disturbed(sender, receiver, now_s + delay_s)
            if rng.random() < one.loss:
                return None
        return delay_s

    def note_disturbed(self, sender: Host, receiver: Host, until_s: float) -> None:
        link = sender, receiver
        self.disturbed_s[link] = max(until_s, self.disturbed_s.get(link, 0))
