"""kvorum.Insight: diagnostics beyond etcd's API. Requires the root role."""

import asyncio
from collections.abc import Awaitable
from typing import Final

from kvorum.errors import Code, StatusError
from kvorum.proto.insight_pb2 import BusiestRequest
from kvorum.rpc.grpc.routing import UnaryMethods
from kvorum.rpc.metrics.busiest import Busiest
from kvorum.rpc.metrics.calls import CallMetrics

MILLISECONDS_MAX: Final = 60_000
LIMIT_MAX: Final = 1_000


def methods(metrics: CallMetrics) -> UnaryMethods:
    def busiest(request: BusiestRequest, _raw_request: bytes) -> Awaitable[bytes]:
        if not (0 < request.milliseconds <= MILLISECONDS_MAX and 0 < request.limit <= LIMIT_MAX):
            raise StatusError(
                Code.INVALID_ARGUMENT,
                f"kvorum: milliseconds must be from 1 to {MILLISECONDS_MAX}, limit from 1 to "
                f"{LIMIT_MAX}",
            )
        return _sample(request)

    async def _sample(request: BusiestRequest) -> bytes:
        sampler = Busiest(request.prefix, metrics.user_of)
        with metrics.watched(sampler.report):
            await asyncio.sleep(request.milliseconds / 1000)
        return sampler.response(request.limit).SerializeToString()

    return {"/kvorum.Insight/Busiest": (BusiestRequest, busiest)}
