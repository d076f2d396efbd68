"""The methods that record their caller are coroutine functions to mocks and decorators."""

import asyncio
import inspect
from unittest.mock import AsyncMock, MagicMock, create_autospec, patch

import pytest

from kvorum.client import Client, Election, Mutex

pytestmark = pytest.mark.parametrize(
    ("kind", "name", "arguments"),
    [
        (Mutex, "acquire", ()),
        (Mutex, "release", ()),
        (Election, "campaign", (b"value",)),
        (Election, "resign", ()),
    ],
)


@pytest.mark.filterwarnings("ignore:.*asyncio.iscoroutinefunction:DeprecationWarning")
async def test_method_is_detected_as_coroutine_function(kind, name, arguments):
    async with Client(["127.0.0.1:1"]) as client:  # it connects on first use
        bound = getattr(kind(client, 1, b"name"), name)
        for method in (getattr(kind, name), bound):
            assert inspect.iscoroutinefunction(method)  # tenacity
            assert asyncio.iscoroutinefunction(method)  # backoff
        coroutine = bound(*arguments)
        assert inspect.iscoroutine(coroutine)
        coroutine.close()


async def test_mock_of_method_is_awaitable(kind, name, arguments):
    for mock in (create_autospec(kind, instance=True), MagicMock(spec=kind), AsyncMock(spec=kind)):
        await getattr(mock, name)(*arguments)
        getattr(mock, name).assert_awaited_once_with(*arguments)
    with patch.object(kind, name) as patched:
        assert isinstance(patched, AsyncMock)
    with patch.object(kind, name, autospec=True) as patched:
        await patched(None, *arguments)
        with pytest.raises(TypeError):
            await patched(None, *arguments, "one too many")
