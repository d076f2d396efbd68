"""The base class of the client's services, which applies the default timeout."""

from enum import Enum
from typing import Final, Literal

from google.protobuf.message import Message

from kvorum.client.calls.methods import Method
from kvorum.client.calls.transport import Transport


class _Default(Enum):
    DEFAULT = "the client's own"


DEFAULT: Final = _Default.DEFAULT
"""Selects `ClientOptions.timeout_s`. A sentinel is needed because None means no timeout."""

Timeout = float | None | Literal[_Default.DEFAULT]


class Service:
    """Base class of `KV`, `Leases`, `Cluster`, `Maintenance` and `Auth`."""

    __slots__ = ("_transport",)

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def _call[RequestT: Message, ResponseT: Message](
        self,
        method: Method[RequestT, ResponseT],
        request: RequestT,
        timeout_s: Timeout,
        endpoint: str | None = None,
    ) -> ResponseT:
        if timeout_s is DEFAULT:
            timeout_s = self._transport.options.timeout_s
        return await self._transport.unary(method, request, timeout_s=timeout_s, endpoint=endpoint)
