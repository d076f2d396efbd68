"""Errors as values in a Python program."""

from __future__ import annotations

import copy
import inspect
import pickle

import pytest

import kvorum.client
import kvorum.errors
from kvorum import client
from kvorum.client import Client, ConnectionFailedError, DeadlineExceededError
from kvorum.errors import Code, KvorumError
from tests.cases import for_each
from tests.servers import free_port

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


async def test_request_timeout_is_a_timeout_error() -> None:
    assert str(DeadlineExceededError("a:1")) == "context deadline exceeded"
    async with Client(f"127.0.0.1:{free_port()}") as client:
        with pytest.raises(TimeoutError, match="no connection to"):
            await client.kv.get(b"k", timeout_s=0.05)


def test_every_public_name_loads() -> None:
    assert all(getattr(client, name) for name in client.__all__)
    assert not hasattr(client, "missing")
