"""The workload covers the API, and the model judges its answers."""

from collections.abc import Iterator
from typing import Any

import pytest
from google.protobuf.descriptor import Descriptor

from kvorum import errors
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.clients.client import Call, Client
from tests.simulation.clients.client_requests import CLIENT_KINDS
from tests.simulation.clients.generator import AWKWARD_KEYS, Vocabulary
from tests.simulation.clients.operator_requests import AUTH_KINDS, OPERATOR_KINDS, Requests
from tests.simulation.clients.watcher import watch_request
from tests.simulation.cluster import Simulation
from tests.simulation.settings import Settings
from tests.simulation.world.kernel import Violation

NEVER_SET = {
    "AuthUserAddRequest.hashedPassword": "a member sets it, for the Raft entry",
    "AuthUserChangePasswordRequest.hashedPassword": "likewise",
    "DowngradeRequest.action": "`downgrades` sets it, in step with the members' restarts",
    "DowngradeRequest.version": "likewise",
}
"""The fields of etcdserverpb's requests that the tables of kinds leave out."""


def declared_fields(message: Descriptor, found: set[str]) -> None:
    for field in message.fields:
        if (name := f"{message.name}.{field.name}") not in found:
            found.add(name)
            if field.message_type:
                declared_fields(field.message_type, found)


def set_fields(message: Any) -> Iterator[str]:
    for field, value in message.ListFields():
        yield f"{message.DESCRIPTOR.name.removeprefix('Internal')}.{field.name}"
        if field.message_type:
            for inner in value if field.is_repeated else [value]:
                yield from set_fields(inner)


@pytest.fixture
def single() -> Iterator[Simulation]:
    with Simulation(1, Settings(voters=1)) as sim:
        sim.put(b"k")
        yield sim


def test_every_request_field_is_set_by_some_seed(single: Simulation) -> None:
    words = Vocabulary(AWKWARD_KEYS, leases=[single.grant(60)], has_fixed_members=True)
    requests = Requests(single, single.kernel.rng("fields"), words, b"root")
    used: set[str] = set()
    for _ in range(150):
        used.update(set_fields(watch_request(requests, [1])))
        for kind in (*CLIENT_KINDS, *OPERATOR_KINDS, *AUTH_KINDS, *["change_user"] * 10):
            if request := getattr(requests, kind)():
                used.update(set_fields(request[1]))
    declared: set[str] = set()
    for service in rpc.DESCRIPTOR.services_by_name.values():
        for method in service.methods:
            declared_fields(method.input_type, declared)
    assert declared - used == {*NEVER_SET}


def test_random_requests_get_the_answers_of_the_model(single: Simulation) -> None:
    client = Client(single, "random")
    requests = Requests(single, client.rng, Vocabulary(AWKWARD_KEYS), client.user)
    for kind in [*CLIENT_KINDS] * 10:
        if request := getattr(requests, kind)():
            single.wait(client.attempt(*request))
    assert single.oracle.model.now.revision > 30


@pytest.mark.parametrize(
    "error",
    [errors.CompactedError, errors.PermissionDeniedError, errors.NotSupportedForLearnerError],
)
def test_an_error_that_the_model_does_not_give_is_a_violation(
    single: Simulation, error: type[errors.WireError]
) -> None:
    index, request = single.oracle.index, rpc.RangeRequest(key=b"k", revision=2)
    call = Call(single.leader, "KV/Range", request, b"", None, single.kernel.now, index, index)

    async def report() -> None:
        single.responses.check_error(single.responses.begin(call), error())

    with pytest.raises(Violation, match="wrong error"):
        single.wait(report())
