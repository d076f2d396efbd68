"""A machine: its disk, its member's process, and a supervisor that restarts it, as systemd does.

The member is a real `embed.Member`, without TLS.
"""

import asyncio
import contextlib
import traceback
from collections.abc import Callable, Coroutine
from math import inf
from types import SimpleNamespace
from typing import Any

from kvorum.cluster.versions import DowngradeError
from kvorum.config.config import Config
from kvorum.embed import member as embed
from kvorum.embed import repair
from kvorum.embed.listeners import ClientServices
from kvorum.errors import ConfigError, CorruptionError
from kvorum.logs.logger import Event, Logger
from kvorum.rpc.metrics.process import GcPauses
from kvorum.server.server import EtcdServer, RemovedError
from kvorum.storage.committer import CommitFailedError
from kvorum.wal import WalFailedError
from tests.simulation import damage, disk_faults
from tests.simulation.model.model import minor_of
from tests.simulation.settings import draw_own_options
from tests.simulation.world.disk import Disk
from tests.simulation.world.kernel import Kernel, Process, Violation
from tests.simulation.world.loop import Loop
from tests.simulation.world.seams import Patches
lazy from tests.simulation.checks.links import Outbox
lazy from tests.simulation.checks.stalls import Stalls
lazy from tests.simulation.cluster import Simulation

RESTART_S = 1.0
JOIN_REFUSALS = ("cannot fetch cluster info", "error validating peerURLs", "incompatible with")
"""A member cannot join while its peers are unreachable, or do not know of it yet."""
DAMAGED = "the database is damaged"
INTERNAL_ERRORS = (
    DAMAGED,
    "failed to handle a request",
    "failed to handle a peer request",
    "a stream reader crashed",
)
"""What a member logs for an exception that it did not expect."""


class Machine:
    """Attributes:
    urls: the peer URLs that it listens on. It begins with the first, `url`.
    holds: the supervisor starts the member only while this is 0.
    version: the emulated version of its next start.
    is_serving: the member accepts clients.
    is_damaged: its database was damaged, and has not been seen sound since.
    started_index: what its process had applied when it started.
    troubled_until_s: the end of the last fault of its process or disk.
    heard_s: when each peer sent the newest message that has arrived here.
    worker_life_s: returns the time after which a new worker process is killed.
    """

    def __init__(self, sim: Simulation, number: int, *, joins: bool) -> None:
        self.name = f"m{number}"
        self.addresses = f"10.0.0.{number}", f"10.0.1.{number}"
        self.urls = tuple(f"http://{address}:2380" for address in self.addresses)
        self.url, self.client_url = self.urls[0], f"http://{self.addresses[0]}:2379"
        self.kernel = sim.kernel
        self.version = sim.newest_version
        self.log = Logger(self._log)
        self.disk = Disk(
            sim.kernel,
            sim.directory / self.name,
            sim.settings.disk_latency_s,
            sim.settings.sector_bytes,
        )
        self.process: Process | None = None
        self.loop: Loop | None = None
        self.server: EtcdServer | None = None
        self.outbox: Outbox
        self.stalls: Stalls
        self.is_powered = True
        self.has_started = self.has_joined = self.has_served = False
        self.is_damaged = self.was_damaged = False
        self.is_serving = self.is_removed = False
        self.holds = self.power_losses = self.started_index = 0
        self.troubled_until_s = 0.0
        self.heard_s: dict[Machine, float] = {}
        self._errors_at_start = 0
        self.on_send: Callable[[Any], object] = lambda message: None
        self.on_receive: Callable[[Machine, Any, float], object] = lambda *_: None
        self.worker_life_s: Callable[[], float] = lambda: inf
        self._sim = sim
        self._joins = joins
        drift = sim.settings.drift
        self._rate = 1 + sim.kernel.rng(f"{self.name}/clock").uniform(-drift, drift)

    def __repr__(self) -> str:
        return self.name

    @property
    def is_paused(self) -> bool:
        return self.process is not None and self.process.pauses > 0

    @property
    def is_leader(self) -> bool:
        return self.server is not None and self.server.node.is_leader()

    @property
    def is_staying(self) -> bool:
        """Whether it serves and is not about to exit. After SIGTERM a leader first transfers."""
        return self.is_serving and not (self._is_terminated or self.server.failed.done())

    def note_heard(self, sender: Machine, sent_s: float) -> None:
        """Record a message. Only those that reach a leader can confirm anything."""
        if self.is_leader:
            self.heard_s[sender] = max(sent_s, self.heard_s.get(sender, 0))

    async def call(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Await `work` on the member's event loop, from a client's."""
        own, done = asyncio.get_running_loop(), asyncio.Event()
        task = self.loop.create_task(work)
        task.add_done_callback(lambda _: own.call_soon(done.set))
        await done.wait()
        return task.result()

    # The supervisor.

    def start(self) -> None:
        if self.process is not None or self.holds or self.is_removed:
            return
        self.kernel.note(self.name, "starting as", self.version)
        self._minor = minor_of(self.version)
        self.is_powered = self.has_started = True
        self._errors_at_start = self.disk.errors
        self._is_terminated = False
        self._wake: Callable[[], object] = lambda: None
        self.process = Process(self.kernel, self.name, self._rate, self._sim.settings.jitter_s)
        self.process.host, self.process.step_s = self, self._sim.settings.step_s
        self.loop = Loop(self.process.spawn(self._main))

    def terminate(self) -> None:
        """Send SIGTERM."""
        if self.process is not None:
            self._is_terminated = True
            self._wake()

    def kill(self, *, power_loss: bool = False) -> None:
        """Send SIGKILL, or cut the power, which also loses writes that were not fsynced."""
        self.is_powered &= not power_loss
        self._exit()
        if power_loss:
            self.power_losses += 1
            for process in self.kernel.processes:
                if process.host is self:
                    process.kill()
            self.disk.lose_power()

    def _exit(self) -> None:
        if self.process is None:
            return
        self.process.kill()
        self.is_serving = False
        self._sim.graveyard.append((self.server, self.loop))
        self.process = self.loop = self.server = None
        self.kernel.after(RESTART_S, self.start)

    def forget_server(self) -> None:
        self._sim.graveyard.append(self.server)
        self.server = None

    # In the process.

    def _main(self) -> None:
        try:
            self.loop.run_until_complete(self._serve())
        except Exception as error:
            self._check_explained(error)
        self.kernel.note(self.name, "exited")
        self._exit()

    async def _serve(self) -> None:
        """Run the member as the `etcd` command does."""
        member = embed.Member(self._config(), self.log)
        terminated, loop = asyncio.Event(), self.loop
        self._wake = lambda: loop.call_soon(terminated.set)
        if self._is_terminated:
            return
        signalled = asyncio.ensure_future(terminated.wait())
        starting = asyncio.ensure_future(member.start())
        await asyncio.wait((starting, signalled), return_when=asyncio.FIRST_COMPLETED)
        if not starting.done():
            starting.cancel()
            await asyncio.wait((starting,))
            if starting.cancelled():
                return
        starting.result()
        failed = asyncio.ensure_future(member.wait_failed())
        await asyncio.wait((failed, signalled), return_when=asyncio.FIRST_COMPLETED)
        if failed.done():
            self._check_explained(failed.exception())
        failed.cancel()
        await member.stop()

    def _config(self) -> Config:
        sim = self._sim
        peers = sim.members() if self._joins else sim.machines[: sim.settings.voters]
        urls = {one: (one.url,) for one in (*peers, self)}
        for member in sim.oracle.model.now.attributes.values() if self._joins else ():
            if (other := sim.network.machines[member.peer_urls[0]]) is not self:
                urls[other] = member.peer_urls  # which an operator may have changed
        return Config(
            name=self.name,
            data_dir=self.disk.root / "data",
            listen_peer_urls=self.urls,
            initial_advertise_peer_urls=(self.url,),
            listen_client_urls=(self.client_url,),
            advertise_client_urls=(self.client_url,),
            initial_cluster=",".join(f"{one.name}={url}" for one in urls for url in urls[one]),
            initial_cluster_state="existing" if self._joins else "new",
            **sim.options
            | draw_own_options(sim.settings, self.process.rng)
            | {"emulated_version": self.version},
        )

    def _log(self, event: Event) -> None:
        if event.message != "starting an etcd server":
            fields = (f"{name}={value}" for name, value in event.fields.items() if name != "error")
            error = f": {event.fields['error']}" if "error" in event.fields else ""
            self.kernel.note(self.name, event.message + error, *fields)
            if event.message in damage.REPAIRED:
                self.is_damaged, self.was_damaged = False, True
                self.kernel.reach(damage.REPAIRED[event.message])
            has_lied = self._sim.disks.of[self].undamaged is not None
            is_expected = event.message == DAMAGED and (self.is_damaged or has_lied)
            if event.message in INTERNAL_ERRORS and not is_expected:
                error = event.fields["error"]
                self.on_uncaught(error if isinstance(error, Exception) else Exception(error))
            self._sim.note_log(self, event.message)

    def _check_explained(self, error: BaseException) -> None:
        """Accept a fatal error only if the member was removed or is too old, or its disk failed."""
        text = str(error)
        self.kernel.note(self.name, f"fatal error: {text}")
        if isinstance(error, RemovedError):
            self.is_removed = True
            is_member = self in self._sim.members()
            self.kernel.check(not is_member, "false removal", lambda: f"{self.name} has stopped")
        elif isinstance(error, DowngradeError):
            # The downgrade was cancelled, or its entry has not reached this disk.
            # It may have applied more entries while it stopped.
            server, states = self.server, self._sim.oracle.states
            possible = (
                states[self.started_index : server.state.applied.index + 1] if server else states
            )
            is_too_old = any(
                one.downgrade_target != self._minor < (one.version or 0) for one in possible
            )
            self.kernel.check(is_too_old, "false downgrade error", lambda: f"{self.name}: {text}")
            self.version = self._sim.newest_version
        elif self.is_damaged and repair._damage_in(error):
            return  # it has found no peer with a copy, and is started again
        elif isinstance(error, CorruptionError):
            if not disk_faults.repair(self._sim, self, RESTART_S):
                self.on_uncaught(error)
        elif not (
            self._joins and isinstance(error, ConfigError) and text.startswith(JOIN_REFUSALS)
        ):
            self.on_uncaught(error)

    def on_uncaught(self, error: BaseException) -> None:
        if self.is_damaged and isinstance(error, CommitFailedError) and repair._damage_in(error):
            return  # a request between that commit and the stop
        cause: BaseException | None = error
        while cause is not None and self.disk.errors > self._errors_at_start:
            if any(text in str(cause) for text in ("Input/output error", "No space left")):
                return
            # Whoever waits for the WAL thread learns only that it has ended. Its error comes too.
            if isinstance(cause, WalFailedError) and cause.__cause__ is None:
                return
            # A snapshot that failed to install leaves no database for the reads in progress.
            has_failed = self.server is not None and self.server.failed.done()
            if has_failed and "Attempt to operate on closed" in str(cause):
                return
            cause = cause.__cause__
        detail = "".join(traceback.format_exception(error))
        self.kernel.fail(Violation(f"unexpected {type(error).__name__}", f"{self.name}\n{detail}"))


def install(patches: Patches, kernel: Kernel, observe: Callable[[Machine], None]) -> None:
    """Keep `embed.Member` from changing this process, and have each new server observed."""

    def server(*arguments: Any, **keywords: Any) -> EtcdServer:
        machine = kernel.thread.process.host
        machine.server = EtcdServer(*arguments, **keywords)
        machine.has_joined = True
        observe(machine)
        return machine.server

    class Services(ClientServices):
        async def start_clients(self) -> None:
            await super().start_clients()
            machine = kernel.thread.process.host
            machine.is_serving = machine.has_served = True

        async def stop(self, **how: bool) -> None:
            kernel.thread.process.host.is_serving = False
            await super().stop(**how)

    async def start_peer_port(
        member: embed.Member, sockets: Any, start: Any = embed.Member._start_peer_port
    ) -> None:
        kernel.thread.process.host.forget_server()  # a repair has stopped it
        await start(member, sockets)

    for name, value in {
        "EtcdServer": server,
        "ClientServices": Services,
        "TUNING": SimpleNamespace(applied=lambda mlock: contextlib.nullcontext()),
        "loading_state": contextlib.nullcontext,
        "free_old_state": lambda: None,
    }.items():
        patches.set(embed, name, value)
    patches.set(embed.Member, "_start_peer_port", start_peer_port)
    patches.set(GcPauses, "start", lambda _: None)
