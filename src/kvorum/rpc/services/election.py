"""v3electionpb.Election."""

from contextlib import aclosing
from typing import Final

from kvorum.errors import WireError
from kvorum.logs.logger import Logger
from kvorum.proto.election_pb2 import (
    CampaignRequest,
    LeaderRequest,
    ProclaimRequest,
    ResignRequest,
)
from kvorum.rpc.grpc.calls import Call, CallHandler
from kvorum.rpc.grpc.frames import frame
from kvorum.rpc.grpc.routing import StreamMethods, UnaryMethods
from kvorum.rpc.services.streamed import ServerStreamingCall
from kvorum.rpc.services.unknown import as_unknown, with_unknown_code
from kvorum.server.concurrency.election import Elections
from kvorum.server.concurrency.interface import ConcurrencyClient
from kvorum.server.concurrency.observer import observe
from kvorum.server.concurrency.session import Sessions

UNSENT_BYTES_MAX: Final = 64 * 1024


def methods(server: ConcurrencyClient, sessions: Sessions) -> UnaryMethods:
    elections = Elections(server, sessions)
    return {
        "/v3electionpb.Election/Campaign": (
            CampaignRequest,
            with_unknown_code(elections.campaign),
        ),
        "/v3electionpb.Election/Proclaim": (
            ProclaimRequest,
            with_unknown_code(elections.proclaim),
        ),
        "/v3electionpb.Election/Leader": (LeaderRequest, with_unknown_code(elections.leader)),
        "/v3electionpb.Election/Resign": (ResignRequest, with_unknown_code(elections.resign)),
    }


def _observe(server: ConcurrencyClient, call: Call, log: Logger) -> CallHandler:
    """Serve one Observe call. Observation pauses while the client does not read."""

    async def handler(request: LeaderRequest, to: ServerStreamingCall) -> None:
        try:
            async with aclosing(observe(server, request.name)) as responses:
                async for response in responses:
                    await to.send(frame(response), UNSENT_BYTES_MAX)
        except WireError as error:
            raise as_unknown(error) from error

    return ServerStreamingCall(call, handler, log)


def streams(server: ConcurrencyClient, log: Logger) -> StreamMethods:
    return {
        "/v3electionpb.Election/Observe": (
            LeaderRequest,
            lambda call: _observe(server, call, log),
        )
    }
