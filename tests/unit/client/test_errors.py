"""Errors as values in a Python program."""

import copy
import inspect
import pickle

import pytest

import kvorum.client
import kvorum.errors
from kvorum import client
from kvorum.client import Client, ConnectionFailedError, DeadlineExceededError
from kvorum.client.calls.classify import is_transient
from kvorum.client.calls.status import wire_error
from kvorum.errors import Code, KvorumError, RequestError, StatusError, TransientError
from tests.support.cases import for_each
from tests.support.servers import free_port

CLASSES = {
    value.__name__: value
    for module in (kvorum.errors, kvorum.client, kvorum.client.errors)
    for value in vars(module).values()
    if isinstance(value, type) and issubclass(value, BaseException)
}
ARGUMENTS = {"code": Code.ABORTED, "offset": 7, "connection_error": ConnectionFailedError("a", "b")}


def state(error: BaseException) -> object:
    attributes = {name: repr(value) for name, value in vars(error).items()}
    return type(error), str(error), error.args, attributes


@for_each("name", sorted(CLASSES))
def test_error_survives_pickle_and_copy(name: str) -> None:
    cls = CLASSES[name]
    assert issubclass(cls, KvorumError)
    _self, *parameters = inspect.signature(cls.__init__).parameters
    error = cls(*(ARGUMENTS.get(parameter, f"the {parameter}") for parameter in parameters))
    error.add_note("a note")
    assert state(copy.deepcopy(error)) == state(error)
    for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
        assert state(pickle.loads(pickle.dumps(error, protocol))) == state(error)


@for_each("status", sorted(kvorum.errors._BY_STATUS))
def test_error_that_streams_outlast_is_a_transient_error(status: tuple[Code, str]) -> None:
    error = wire_error(*status, "a:1")
    assert isinstance(error, TransientError) or not is_transient(error)


@pytest.mark.parametrize(
    ("code", "text", "may_pass", "maybe_done"),
    [
        (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded", True, True),
        (Code.DATA_LOSS, "etcdserver: corrupt cluster", True, False),
        (Code.UNKNOWN, "etcdserver: too many requests", True, False),
        (Code.CANCELLED, "etcdserver: request canceled", True, True),
        (Code.UNKNOWN, "raft proposal dropped", True, True),
        (Code.RESOURCE_EXHAUSTED, "grpc: received message larger than max (9 vs. 8)", False, True),
        (Code.PERMISSION_DENIED, "etcdserver: permission denied", False, False),
        (Code.NOT_FOUND, "etcdserver: requested lease not found", False, False),
    ],
)
def test_rejection_tells_whether_it_may_pass_or_be_applied(code, text, may_pass, maybe_done):
    error = wire_error(code, text, "a:1")
    assert isinstance(error, RequestError)
    assert (isinstance(error, TransientError), error.maybe_done) == (may_pass, maybe_done)


async def test_write_may_be_done_if_closed_in_flight_but_not_if_too_large_to_send() -> None:
    assert client.ClientClosedError().maybe_done
    async with Client(f"127.0.0.1:{free_port()}") as unconnected:
        with pytest.raises(StatusError, match="larger than max") as caught:
            await unconnected.kv.put(b"k", bytes(3 << 20))
    assert not caught.value.maybe_done


async def test_request_timeout_is_a_timeout_error() -> None:
    assert str(DeadlineExceededError("a:1")) == "context deadline exceeded"
    async with Client(f"127.0.0.1:{free_port()}") as client:
        with pytest.raises(TimeoutError, match="no connection to"):
            await client.kv.get(b"k", timeout_s=0.05)


def test_every_public_name_loads() -> None:
    assert all(getattr(client, name) for name in client.__all__)
    assert not hasattr(client, "missing")
