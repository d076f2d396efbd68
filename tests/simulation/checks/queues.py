"""Checks the Lock and Election services: the owner of the oldest key under a name comes first.

A grant is checked against the keys, which gives both mutual exclusion and the order of waiters.
"""

from collections.abc import Iterator
from typing import Any

from kvorum import errors
from kvorum.proto.kv_pb2 import KeyValue
from tests.simulation.checks import refusals
from tests.simulation.model import answers
from tests.simulation.model.model_keys import ErrorKind
from tests.simulation.situations import situation
from tests.simulation.world.timeline import describe
lazy from tests.simulation.clients.client import Call
lazy from tests.simulation.cluster import Simulation

WAKE_S_MAX = 3.0
WAITED = situation("a lock or a leadership passes to a waiter")


def key_of(name: bytes, lease_id: int) -> bytes:
    return b"%b/%x" % (name, lease_id)


class Queues:
    def __init__(self, sim: Simulation) -> None:
        self._sim, self._oracle = sim, sim.oracle

    def first(self, name: bytes, revision: int) -> KeyValue | None:
        keys, prefix = self._oracle.model.keys[revision], name + b"/"
        queued = (kv for key, kv in keys.items() if key.startswith(prefix))
        return min(queued, key=lambda kv: kv.create_revision, default=None)

    def _revisions(self, call: Call) -> range:
        oracle = self._oracle
        return range(oracle.states[call.committed_index].revision, oracle.model.now.revision + 1)

    def check(self, call: Call, response: Any) -> None:
        request, name = call.request, call.method.partition("/")[2]
        revision, revisions = response.header.revision, self._revisions(call)
        history = self._oracle.model.keys
        if name in {"Lock", "Campaign"}:
            firsts = [self.first(request.name, one) for one in revisions]
            is_right = any(kv and _is_granted(kv, request, response) for kv in firsts)
            if firsts[0] and not _is_granted(firsts[0], request, response):
                self._sim.kernel.reach(WAITED, call.machine)
        elif name == "Leader":
            is_right = response.kv == self.first(request.name, revision)
        elif name == "Unlock":
            is_right = request.key not in history[revision]
        else:
            kv = history[revision].get(request.leader.key)
            is_leading = kv is not None and kv.create_revision == request.leader.rev
            if name == "Resign":
                is_right = not is_leading
            else:
                is_right = is_leading and (kv.value, kv.mod_revision) == (request.value, revision)
        self._sim.kernel.check(
            is_right and revision in revisions,
            "lock or election",
            lambda: describe(call.method, request, "got", response),
        )

    def rejections(self, call: Call) -> Iterator[ErrorKind]:
        request, name = call.request, call.method.partition("/")[2]
        history = self._oracle.model.keys
        if name in {"Lock", "Campaign", "Proclaim"} and self._sim.config.quota_backend_bytes:
            yield errors.NoSpaceError
        was_queued = False
        for state in answers.during(self._oracle, call):
            keys = history[state.revision]
            if state.alarms and name in {"Lock", "Campaign", "Proclaim"}:
                yield errors.NoSpaceError
            if name == "Leader" and not self.first(request.name, state.revision):
                yield errors.NoElectionLeaderError
            elif name == "Proclaim":
                if keys.get(request.leader.key, KeyValue()).create_revision != request.leader.rev:
                    yield errors.NotElectionLeaderError
                if request.leader.lease not in state.leases:
                    yield errors.LeaseNotFoundError
            elif name in {"Lock", "Campaign"}:
                is_queued = key_of(request.name, request.lease) in keys
                if request.lease not in state.leases:
                    yield errors.LeaseNotFoundError
                if (was_queued and not is_queued) or not request.lease:
                    yield errors.SessionExpiredError
                    if name == "Campaign":
                        yield from (errors.LeaseNotFoundError, errors.NotElectionLeaderError)
                was_queued = is_queued

    def check_not_overlooked(
        self, name: bytes, lease_id: int, sent_index: int, sent_s: float
    ) -> None:
        """A waiter has failed or given up. In a quiet cluster it was not first for long."""
        oracle, key, first_since_s = self._oracle, key_of(name, lease_id), None
        times_s = [*oracle.applied_s[sent_index + 1 :], self._sim.kernel.now]
        for state, until_s in zip(oracle.states[sent_index:], times_s, strict=True):
            first = self.first(name, state.revision)
            if first is None or first.key != key:
                first_since_s = None
            elif first_since_s is None:
                first_since_s = until_s
            elif until_s > first_since_s + WAKE_S_MAX:
                is_quiet = refusals.is_quiet(self._sim, sent_s)
                self._sim.kernel.check(not is_quiet, "waiter not woken", key.__repr__)

    def check_observed(self, name: bytes, kv: KeyValue, last: KeyValue | None) -> None:
        """Observe reports leaders in order, and each value of one unless it is compacted."""
        model = self._oracle.model
        revisions = range(kv.mod_revision, model.now.revision + 1)
        is_right = any(self.first(name, revision) == kv for revision in revisions)
        if last is not None and model.now.compacted <= last.mod_revision:
            is_same_leader = kv.create_revision == last.create_revision
            is_right &= not is_same_leader or kv.version == last.version + 1
        if last is not None:
            is_right &= kv.create_revision >= last.create_revision
        self._sim.kernel.check(is_right, "observed leader", lambda: describe(kv, "after", last))


def _is_granted(first: KeyValue, request: Any, response: Any) -> bool:
    if request.lease and first.key != key_of(request.name, request.lease):
        return False
    if not hasattr(response, "leader"):
        return first.key == response.key
    leader = response.leader
    granted = leader.name, leader.key, leader.rev, leader.lease
    return granted == (request.name, first.key, first.create_revision, first.lease)
