"""Random faults. A run's list is drawn in advance, so that shrinking can leave some out."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from random import Random

from kvorum.mvcc import pins
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.raftpb import Message, MessageType
from tests.simulation import damage, disk_faults
from tests.simulation.clients.workload import draw_weights
from tests.simulation.cluster import Simulation
from tests.simulation.situations import situation
from tests.simulation.world.kernel import Process
from tests.simulation.world.machine import Machine
from tests.simulation.world.network import Impairment
from tests.simulation.world.tcp import Socket

KINDS = {
    **dict.fromkeys(("kill", "power_loss", "crash_at_fsync", "crash_at_message", "pause"), 1.0),
    **dict.fromkeys(("isolate", "partition", "cut_links", "hold", "noise", "reorder"), 1.0),
    **dict.fromkeys(("terminate", "blocked_loop", "slow_disk", "stalled_disk"), 0.6),
    **dict.fromkeys(("starved", "kill_workers", "deaf_transfer", "suspend"), 0.6),
    "torn_write": 2.0,
    "stopped_disks": 0.6,
    "lying_disk": 0.6,
    "damaged_database": 1.5,
    "held_compaction": 0.8,
    **dict.fromkeys(("reset", "cut_clients", "pause_client"), 0.6),
    **dict.fromkeys(("full_disk", "failing_disk", "blackout"), 0.4),
}
"""The highest weight of each."""
LASTING_KINDS = ("power_loss", "isolate", "pause", "stalled_disk", "full_disk")
"""What a minority may suffer from while the majority has to make progress."""
TRIGGERS = (
    *(MessageType.VOTE, MessageType.VOTE_RESP, MessageType.APP, MessageType.APP_RESP),
    *(MessageType.SNAP, MessageType.TIMEOUT_NOW, MessageType.HEARTBEAT),
)
REVOKED_PIN = situation("a compaction stops waiting for a read")


@dataclass(frozen=True)
class Fault:
    number: int
    kind: str
    at_s: float
    duration_s: float
    repeats_victim: bool = False
    """It hits the victim of the fault before it."""
    waits: bool = False
    """It starts when a member logs or sends a rare message, and hits that member."""


def draw_faults(rng: Random, seconds: float) -> list[Fault]:
    weights = draw_weights(rng, KINDS, rng.choice((0.15, 0.4, 0.9)))
    pause_s, longest_s = rng.choice((0.5, 1.5, 4)), rng.choice((2, 6, 20))
    cascading, waiting = rng.choice((0, 0.5)), rng.choice((0, 0.3, 0.8))
    # After a long calm, situations of many steps arise, and only the aimed faults hit them.
    faults, at_s = [], rng.choice((0, 2, 2, 0.7 * seconds))
    while (at_s := at_s + rng.expovariate(1 / pause_s)) < seconds:
        (kind,) = rng.choices([*weights], [*weights.values()])
        duration_s = min(longest_s * rng.random() ** 2, 6 * pause_s, seconds - at_s)
        if kind == "stopped_disks":  # every stage of a stall needs its time
            duration_s = min(rng.uniform(0, 9), seconds - at_s)
        faults.append(Fault(len(faults), kind, at_s, duration_s, waits=rng.random() < waiting))
        if rng.random() < cascading:  # as one ends, or meanwhile, another hits the same member
            (kind,) = rng.choices([*weights], [*weights.values()])
            next_s = at_s + duration_s * rng.choice((rng.random(), 1))
            duration_s = min(longest_s * rng.random() ** 2, 6 * pause_s, seconds - next_s)
            faults.append(Fault(len(faults), kind, next_s, duration_s, repeats_victim=True))
    return faults


def schedule(sim: Simulation, fault: Fault, end_s: float) -> None:
    """Have a fault start at its time, or at a rare event after it. It is over by `end_s`."""
    kernel, rng = sim.kernel, sim.kernel.rng(f"event/{fault.number}")

    def on_event(member: Machine, rarity: float) -> None:
        delay_s = rng.choice((0, 3)) * sim.network.latency_s * rng.random()
        left_s = end_s - kernel.now - delay_s
        if left_s > 0 and rng.random() < rarity:
            sim.on_event.remove(on_event)
            shortened = replace(fault, duration_s=min(fault.duration_s, left_s))
            kernel.after(delay_s, inject, sim, shortened, member)

    if fault.waits:
        kernel.after(fault.at_s, sim.on_event.append, on_event)
    else:
        kernel.after(fault.at_s, inject, sim, fault)


def inject(sim: Simulation, fault: Fault, victim: Machine | None = None) -> ExitStack:
    """Start a fault. It ends after its duration, or when the result is closed."""
    rng = sim.kernel.rng(f"fault/{fault.number}")
    members = sim.members() or sim.machines
    chosen, takes_leader = rng.choice(members), rng.random() < 0.5
    earlier = fault.repeats_victim and sim.victims.get(fault.number - 1)
    victim = victim or earlier or (takes_leader and sim.leader) or chosen
    sim.victims[fault.number] = victim
    end_s = sim.kernel.now + fault.duration_s
    stack = ExitStack()
    stack.callback(sim.kernel.note, "fault", f"#{fault.number} {fault.kind} ends")
    stack.callback(_note_end, sim, victim)
    sim.kernel.note("fault", f"#{fault.number} {fault.kind} of {victim}, {fault.duration_s:.2f} s")
    sim.troubled_until_s = max(sim.troubled_until_s, end_s)
    victim.troubled_until_s = max(victim.troubled_until_s, end_s)
    stack.enter_context(getattr(_Faults(sim, victim, rng, fault.duration_s), fault.kind)())
    if fault.duration_s < inf:
        sim.kernel.after(fault.duration_s, stack.close)
    return stack


def _note_end(sim: Simulation, victim: Machine) -> None:
    for troubled in (sim, victim):
        if troubled.troubled_until_s == inf:
            troubled.troubled_until_s = sim.kernel.now


class _Faults:
    """Each public method returns a context manager, within which its fault lasts."""

    def __init__(self, sim: Simulation, victim: Machine, rng: Random, duration_s: float) -> None:
        self._sim, self._victim, self._rng, self._duration_s = sim, victim, rng, duration_s
        self._kernel, self._all = sim.kernel, sim.machines

    # Processes.

    @contextmanager
    def _down(self, victims: list[Machine], stop: Callable[[Machine], None]) -> Iterator[None]:
        for victim in victims:
            victim.holds += 1
            stop(victim)
        yield
        for victim in victims:
            victim.holds -= 1
            if victim.has_started:
                victim.start()

    def kill(self) -> AbstractContextManager[None]:
        return self._down([self._victim], Machine.kill)

    def terminate(self) -> AbstractContextManager[None]:
        return self._down([self._victim], Machine.terminate)

    def power_loss(self) -> AbstractContextManager[None]:
        return self._down([self._victim], lambda victim: victim.kill(power_loss=True))

    def blackout(self) -> AbstractContextManager[None]:
        return self._down(list(self._all), lambda victim: victim.kill(power_loss=True))

    def _crash(self, victim: Machine) -> None:
        power_loss = self._rng.random() < 0.8
        self._kernel.note("fault", f"{victim} {'loses power' if power_loss else 'is killed'}")
        victim.kill(power_loss=power_loss)
        self._kernel.after(self._rng.choice((0.01, 1)), victim.start)

    def crash_at_fsync(self) -> AbstractContextManager[None]:
        """Crash a member at a rare step of its disk, such as one within a snapshot."""
        of = self._sim.disks.of
        return disk_faults.crash_at_step(
            self._sim, self._all, self._rng, lambda one, *_: of[one].rarity / 8, self._crash
        )

    def torn_write(self) -> AbstractContextManager[None]:
        return disk_faults.crash_at_step(
            self._sim, self._all, self._rng, disk_faults.tears_wal, self._crash
        )

    def lying_disk(self) -> AbstractContextManager[None]:
        def stop(victim: Machine) -> None:
            victim.kill(power_loss=True)
            disk_faults.lie(self._sim, victim, self._rng)

        return self._down([self._victim], stop)

    @contextmanager
    def damaged_database(self) -> Iterator[None]:
        """Damage one or two members, running or not, and perhaps crash one during its repair."""
        sim, rng = self._sim, self._rng
        victims = [self._victim, rng.choice(self._all)][: rng.choice((1, 1, 2))]
        for victim in victims:
            state = rng.choice(("running", "running", "off", "lost"))
            if damage.may_hit(sim, victim) and state != "running":
                victim.kill(power_loss=True)
            if damage.may_hit(sim, victim) and damage.database_of(victim).exists():
                damage.lose(sim, victim) if state == "lost" else damage.hit(sim, victim, rng)
                if rng.random() < 0.5:
                    damage.scrub(victim)
        chance = rng.choice((0, 0.1))

        def chance_of(machine: Machine, *_: str) -> float:
            return chance if machine.is_damaged and machine.server is None else 0

        with disk_faults.crash_at_step(sim, [*dict.fromkeys(victims)], rng, chance_of, self._crash):
            yield

    @contextmanager
    def crash_at_message(self) -> Iterator[None]:
        """Crash the next member that sends a certain message, which may promise too much."""
        network, kind = self._sim.network, self._rng.choice(TRIGGERS)

        def on_message(sender: Machine, message: Message) -> None:
            if message.type == kind:
                network.on_message = lambda *_: None
                delay_s = self._rng.choice((0, 3)) * network.latency_s * self._rng.random()
                self._kernel.after(delay_s, self._crash, sender)

        network.on_message = on_message
        yield
        network.on_message = lambda *_: None

    def pause(self) -> AbstractContextManager[None]:
        return self._paused(self._victim.process)

    @contextmanager
    def _paused(self, process: Process | None) -> Iterator[None]:
        if process is not None:
            process.pauses += 1
        yield
        if process is not None:
            process.resume()

    @contextmanager
    def suspend(self) -> Iterator[None]:
        """Pause the whole machine. Only CLOCK_BOOTTIME counts that time."""
        process, start_s = self._victim.process, self._kernel.now
        is_running = process is not None and not process.pauses
        with self.pause():
            yield
            if is_running:
                process.suspended_s += max(0, self._kernel.now - max(start_s, process.busy_until_s))

    @contextmanager
    def blocked_loop(self) -> Iterator[None]:
        """Block the event loop, as a huge request does. The other threads run on."""
        if (loop := self._victim.loop) is not None:
            end_s = self._kernel.now + self._duration_s
            loop.call_soon(lambda: loop.thread.sleep(max(0, end_s - self._kernel.now)))
        yield

    @contextmanager
    def starved(self) -> Iterator[None]:
        """Make each thread wait for a CPU, so that other events fall between the steps of a job."""
        process = self._victim.process
        if process is not None:
            process.jitter_s = self._rng.choice((0.01, 0.1))
        yield
        if process is not None:
            process.jitter_s = self._sim.settings.jitter_s

    @contextmanager
    def kill_workers(self) -> Iterator[None]:
        """Kill worker processes at any point of their job, as the OOM killer does."""
        self._victim.worker_life_s = lambda: self._rng.expovariate(10)
        yield
        self._victim.worker_life_s = lambda: inf

    @contextmanager
    def held_compaction(self) -> Iterator[None]:
        """Pin a revision, as a slow read does, and queue compactions past it. It may then lag."""
        sim, victim, start_s = self._sim, self._victim, self._kernel.now
        if not victim.is_serving:
            yield
            return
        store, process = victim.server.state.store, victim.process
        pin, reloads = (
            store.pins.add(max(store.revision - 2, store.compact_revision)),
            store.reloads,
        )
        for revision in (max(store.revision - 1, 1), store.revision):
            request = rpc.CompactionRequest(revision=revision, physical=True)
            sim.spawn(sim.client.attempt("KV/Compact", request, victim))
        if victim is not sim.leader:
            cut = Fault(3_000 + sim.unique(), "isolate", 0, self._duration_s / 2)
            self._kernel.after(self._duration_s / 8, inject, sim, cut, victim)
        yield
        if pin.is_revoked:
            self._kernel.reach(REVOKED_PIN)
            is_kept = self._kernel.now - start_s > 0.9 * pins.WAIT_S_MAX
        else:
            is_replaced = store.reloads != reloads or not process.is_alive
            is_kept = is_replaced or store.compactions or store.compact_revision <= pin.revision
        self._kernel.check(is_kept, "lost rows", lambda: f"{victim} compacts what is pinned")
        pin.release()

    # Disks.

    @contextmanager
    def _disk(self, name: str, value: object, normal: object) -> Iterator[None]:
        setattr(self._victim.disk, name, value)
        yield
        setattr(self._victim.disk, name, normal)

    def slow_disk(self) -> AbstractContextManager[None]:
        latency_s = self._rng.choice((0.05, 0.3))
        return self._disk("latency_s", latency_s, self._sim.settings.disk_latency_s)

    def stalled_disk(self) -> AbstractContextManager[None]:
        return self._disk("is_stalled", True, False)

    @contextmanager
    def stopped_disks(self) -> Iterator[None]:
        """Stop any set of disks, as the failure of a shared storage system does."""
        for victim in self._rng.choice((self._some(), self._all)):
            fault = Fault(3_000 + self._sim.unique(), "stalled_disk", 0, self._duration_s)
            inject(self._sim, fault, victim)
            if self._duration_s > 6:  # past the withdrawal, a page fault blocks the event loop too
                block = replace(fault, kind="blocked_loop", duration_s=0.5)
                self._kernel.after(self._duration_s - 0.5, inject, self._sim, block, victim)
        yield

    def full_disk(self) -> AbstractContextManager[None]:
        return self._disk("is_full", True, False)

    def failing_disk(self) -> AbstractContextManager[None]:
        return self._disk("error_rate", self._rng.choice((0.05, 0.5)), 0)

    # The network.

    @contextmanager
    def _impair(self, *impairments: Impairment) -> Iterator[None]:
        for one in impairments:
            shown = {name: value for name, value in vars(one).items() if value}
            self._kernel.note("fault", f"    {shown}")
        self._sim.network.impairments += impairments
        yield
        for one in impairments:
            self._sim.network.impairments.remove(one)

    def _separate(self, side: list[Machine], **how: float) -> AbstractContextManager[None]:
        rest = [one for one in self._all if one not in side]
        out, back = Impairment(side, rest, **how), Impairment(rest, side, **how)
        return self._impair(*self._rng.choice(((out, back), (out, back), (out,), (back,))))

    def _some(self) -> list[Machine]:
        return [one for one in self._all if one is self._victim or self._rng.random() < 0.3]

    def isolate(self) -> AbstractContextManager[None]:
        return self._separate([self._victim], loss=1)

    def deaf(self) -> AbstractContextManager[None]:
        """Let a member only send. A leader then leaves its last entries to its successor."""
        others = [one for one in self._all if one is not self._victim]
        return self._impair(Impairment(others, [self._victim], loss=1))

    @contextmanager
    def cut_off(self) -> Iterator[None]:
        """Like `deaf`, and break its links, so that TCP cannot deliver later what it misses."""
        for one in tuple(self._sim.network.sockets):
            if one.host is self._victim and one.peer.host in self._all:
                self._break_off(one)
        with self.deaf():
            yield

    def partition(self) -> AbstractContextManager[None]:
        return self._separate(self._some(), loss=1)

    def cut_links(self) -> AbstractContextManager[None]:
        links = [([one], [other]) for one in self._all for other in self._all if one is not other]
        return self._impair(*(Impairment(*x, loss=1) for x in links if self._rng.random() < 0.3))

    def hold(self) -> AbstractContextManager[None]:
        """Delay traffic until the fault ends, as TCP does during a short partition."""
        return self._separate(self._some(), held_until_s=self._kernel.now + self._duration_s)

    def cut_clients(self) -> AbstractContextManager[None]:
        """Come between the clients and some members: requests or responses are late, or lost."""
        clients = [self._rng.choice(self._sim.client_hosts)]
        members = self._rng.choice((self._some(), self._all))
        how = self._rng.choice(({"loss": 1}, {"loss": 0.3}, {"delay_s": 0.5}))
        out, back = Impairment(clients, members, **how), Impairment(members, clients, **how)
        return self._impair(*self._rng.choice(((out, back), (out,), (back,))))

    def pause_client(self) -> AbstractContextManager[None]:
        """Pause a program that uses the client library, perhaps while it holds a lock."""
        processes = [one.process for one in self._sim.client_hosts[1:]]
        return self._paused(self._rng.choice(processes or [None]))

    @contextmanager
    def reset(self) -> Iterator[None]:
        """Break some connections of a member at one end, as a firewall does that forgets them."""
        network, share = self._sim.network, self._rng.choice((0.1, 0.5, 1))
        for one in tuple(network.sockets):
            if self._victim in (one.host, one.peer.host) and self._rng.random() < share:
                self._break_off(one)
        yield

    def _break_off(self, socket: Socket) -> None:
        self._sim.network.note_disturbed(socket.host, socket.peer.host, self._kernel.now)
        socket.break_off()

    def deaf_transfer(self) -> AbstractContextManager[None]:
        """Transfer the leadership, while the old leader hears nothing of its successor."""
        sim, leader = self._sim, self._sim.leader or self._victim
        request = rpc.MoveLeaderRequest(
            targetID=self._rng.choice(sim.oracle.model.now.voters or [1])
        )
        sim.spawn(sim.client.attempt("Maintenance/MoveLeader", request, leader))
        until_s = self._kernel.now + self._duration_s
        return self._impair(Impairment(self._all, [leader], held_until_s=until_s))

    @contextmanager
    def transfer(self) -> Iterator[None]:
        """Transfer the leadership to the victim, or else to another voter, reachable or not."""
        sim, leader = self._sim, self._sim.leader
        able = [*filter(self._may_campaign, sim.followers)]
        if leader is not None and leader.is_staying and able:
            target = self._victim if self._victim in able else self._rng.choice(able)
            transfer = partial(leader.server.node.transfer_leader, sim.member_ids[target])
            leader.loop.call_soon(leader.server._guarded, transfer)
        yield

    def _may_campaign(self, member: Machine) -> bool:
        """Return whether it is a voter that has applied every membership change."""
        if not member.is_serving:
            return False
        oracle = self._sim.oracle
        own, now = oracle.states[member.server.state.applied.index], oracle.model.now
        is_current = (own.members, own.voters) == (now.members, now.voters)
        return is_current and self._sim.member_ids[member] in now.voters

    def noise(self) -> AbstractContextManager[None]:
        rng = self._rng
        loss, delay_s = rng.choice((0, 0.05, 0.4)), rng.choice((0.01, 0.2, 1))
        return self._impair(Impairment(self._all, self._all, loss=loss, delay_s=delay_s))

    def reorder(self) -> AbstractContextManager[None]:
        rng = self._rng
        how = {
            "duplication": rng.choice((0, 0.1, 0.5)),
            "reordering": rng.choice((0.05, 0.5, 1)),
            "delay_s": rng.choice((0.1, 1, 5)),
        }
        self._sim.troubled_until_s += how["delay_s"]
        return self._impair(Impairment(self._all, self._all, **how))
