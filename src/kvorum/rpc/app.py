"""Assembly of the client port's gRPC services."""

from __future__ import annotations

from functools import partial
from typing import Protocol
from weakref import WeakSet

from kvorum.errors import WireError
from kvorum.logs.logger import Logger
from kvorum.proto.fast_path import FAST_PARSERS
from kvorum.rpc.grpc.auth import Callers
from kvorum.rpc.grpc.learners import LearnerGuard
from kvorum.rpc.grpc.routing import GrpcApp, StreamMethods, UnaryMethods
from kvorum.rpc.grpc.tracing import Tracer
from kvorum.rpc.metrics.calls import CallMetrics
from kvorum.rpc.options import RpcConfig
from kvorum.rpc.services import (
    auth,
    cluster,
    election,
    health,
    insight,
    kv,
    lease,
    lock,
    maintenance,
    watch,
)
from kvorum.rpc.services.watch_batches import Batcher
from kvorum.server.concurrency.interface import ConcurrencyClient
from kvorum.server.concurrency.session import Sessions
from kvorum.server.interfaces.clients import (
    AuthServer,
    CallerResolver,
    ClusterServer,
    GatedApi,
    KvServer,
    LeadershipServer,
    LeaseServer,
    MaintenanceServer,
    ServingStatusSource,
    SnapshotServer,
    StatusSource,
    WatchServer,
)


class ClientServer(
    KvServer,
    LeaseServer,
    WatchServer,
    SnapshotServer,
    StatusSource,
    ClusterServer,
    LeadershipServer,
    MaintenanceServer,
    ServingStatusSource,
    AuthServer,
    GatedApi,
    Protocol,
):
    """The member's interface, as the client port uses it."""

    def local_client(self) -> ConcurrencyClient:
        """Return the in-process client for this caller's locks and elections."""
        ...


def client_services(
    server: ClientServer,
    config: RpcConfig,
    *,
    log: Logger,
    metrics: CallMetrics | None = None,
    tracer: Tracer | None = None,
    callers: CallerResolver[ClientServer] | None = None,
    by_certificate: bool = False,
) -> GrpcApp:
    """Build the gRPC application with all client services.

    Args:
        server: the member.
        config: its configuration.
        log: receives internal errors.
        metrics: per-RPC metrics.
        tracer: gets a span for each call.
        callers: authenticates callers; None disables authorization.
        by_certificate: authenticate a client without a token by its certificate's common name.
    """
    metrics = metrics or CallMetrics()
    all_sessions: WeakSet[Sessions] = WeakSet()

    def unary(server: ClientServer) -> UnaryMethods:
        client = server.local_client()
        sessions = Sessions(client)
        all_sessions.add(sessions)
        return {
            **kv.methods(server),
            **lease.methods(server),
            **cluster.methods(server),
            **maintenance.methods(server),
            **auth.methods(server),
            **health.methods(server),
            **insight.methods(metrics),
            **lock.methods(client, sessions),
            **election.methods(client, sessions),
        }

    batcher = Batcher()
    streams = partial(_streams, config, log, batcher)

    def stop(error: WireError) -> None:
        batcher.flush()
        for sessions in all_sessions:
            sessions.stop(error)

    app = GrpcApp(
        unary(server),
        streams(server),
        has_leader=server.has_leader,
        size_max=config.message_bytes_max,
        config=config,
        log=log,
        metrics=metrics,
        tracer=tracer,
        guard=LearnerGuard(server.is_learner, config.version),
    )
    app.plain = FAST_PARSERS
    metrics.user_of = app.user_of
    app.on_finish.append(stop)
    if callers is not None:
        known = Callers(callers, unary, streams, by_certificate=by_certificate)
        app.authenticate(callers.users, known)
    return app


def _streams(
    config: RpcConfig, log: Logger, batcher: Batcher, server: ClientServer
) -> StreamMethods:
    return {
        **kv.streams(server, log, config.version),
        **watch.streams(server, batcher),
        **lease.streams(server),
        **maintenance.streams(server, log),
        **election.streams(server.local_client(), log),
        **health.streams(server),
    }
