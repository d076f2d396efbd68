"""Asks a member's state machine, between two of its steps, what clients would seldom ask it."""

from kvorum.server.apply.state import State
from tests.simulation import damage
from tests.simulation.checks import administration, caches, catch_up, divergence, turns
from tests.simulation.checks.decisions import Decisions
from tests.simulation.checks.index_saves import LateSave
from tests.simulation.checks.replay import Replay
from tests.simulation.situations import situation
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine

REVISIONS_PER_CATCH_UP = 6
"""At first. The interval grows with the history, so that a long run pays little more."""
COMPACTION_STEPS_MAX = 100
NEXT_REVISION = situation("a snapshot is one revision ahead of a watcher")


class Audits:
    def __init__(self, sim: Simulation) -> None:
        self._kernel, self._oracle, self._rng = sim.kernel, sim.oracle, sim.kernel.rng("audits")
        self._decisions = Decisions(sim.kernel, sim.oracle.model)
        self._auth_revision = self._due_revision = self._compaction_steps = 0
        self._saves: dict[str, LateSave] = {}

    def observe(self, machine: Machine) -> None:
        """Read the batches between the steps of a compaction, which adds old keys to them."""
        name, state = machine.name, machine.server.state
        step = state._compact_step

        def checked_step() -> None:
            step()
            if self._compaction_steps < COMPACTION_STEPS_MAX and len(state.backend._pending):
                self._compaction_steps += 1
                with self._kernel.unmetered(), damage.excused(machine):
                    rows = caches.read_batches(state.backend, self._rng)
                    self._oracle.require_equal(name, state.applied.index, rows)

        state._compact_step = checked_step

    def on_applied(self, name: str, state: State) -> None:
        expected = self._oracle.states[state.applied.index]
        if expected.auth.enabled and expected.auth.revision > self._auth_revision:
            self._auth_revision = expected.auth.revision
            self._decisions.check(name, state, expected)
        if name in self._saves and expected.revision >= self._saves[name].due_revision:
            saved = self._saves.pop(name).compare(state.store, self._oracle.model)
            self._oracle.require_equal(name, state.applied.index, saved)
        if expected.revision >= self._due_revision:
            written = expected.revision - self._oracle.model.first_revision
            interval = REVISIONS_PER_CATCH_UP + written // 10
            self._due_revision = expected.revision + interval
            self._check_history(name, state)

    def _check_history(self, name: str, state: State) -> None:
        model, rng = self._oracle.model, self._rng
        compares = divergence.compares(state, model.keys[state.store.revision], rng)
        self._oracle.require_equal(name, state.applied.index, compares)
        for check, module in (("watch", catch_up), ("lock or election", turns)):
            problem = module.find_problem(Replay(state, rng), model, rng)
            self._kernel.check(problem is None, check, f"{name} {problem}".__str__)
        if name not in self._saves and not state.store.compactions:
            self._saves[name] = LateSave(state.store, rng.randint(1, 2 * REVISIONS_PER_CATCH_UP))

    def check_administration(self) -> None:
        self._oracle.require_equal("an auth store", 0, administration.compare(self._rng))

    def on_restored(self, name: str, state: State, old_revision: int) -> None:
        """A watcher that stays synced would never get the events that a snapshot has brought."""
        newest = state.store.revision
        if state.hub.index.groups and newest == old_revision + 1:
            self._kernel.reach(NEXT_REVISION)
        for group in state.hub.index.groups.values():
            is_told = newest == old_revision or all(w.min_revision > newest for w in group.synced)
            self._kernel.check(is_told, "watch", lambda: f"{name} skips to revision {newest}")
