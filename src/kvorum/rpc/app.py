"""Assembly of the client port's gRPC services."""

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from kvorum.errors import WireError
from kvorum.logs.logger import Logger
from kvorum.proto.fast_path import FAST_PARSERS
from kvorum.rpc.grpc.auth import Callers
from kvorum.rpc.grpc.calls import UnaryMethod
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
from kvorum.server.concurrency.queue import Queues
from kvorum.server.concurrency.session import Sessions
from kvorum.server.interfaces.clients import (
    AuthServer,
    Caller,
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

UNGATED: Final = ("/etcdserverpb.KV/", "/etcdserverpb.Lease/LeaseGrant")
"""The hot path, which bypasses the permission check (`AuthGate`) while authentication is disabled.

Should it be enabled while such a call waits, a read is denied by its queue and a write by apply.
"""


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

    def cleanup_client(self) -> ConcurrencyClient:
        """Return one that acts as the caller's user, even after the caller's token has ended."""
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
    queues = Queues(server.local_client())  # the waiters of locks and elections
    services = _unary_services(metrics, queues)
    service_of = {path: service for service in services for path in service(server)}
    batcher = Batcher()
    streams = partial(_streams, config, log, batcher)

    def unary(api: ClientServer, path: str) -> UnaryMethod:
        return service_of[path](api)[path][1]  # the method, without its request class

    def stop(error: WireError) -> None:
        batcher.flush()
        queues.end(error)

    # A caller without a user serves while auth is disabled. It may be enabled while a call waits.
    anonymous = server if callers is None else callers.api(partial(Caller, b""))
    methods = {
        path: (kind, api.access.guarded(path, method))
        for service in services
        # The anonymous caller's method replaces the server's own, except on `UNGATED` paths.
        for api in (server, anonymous)
        for path, (kind, method) in service(api).items()
        if api is server or not path.startswith(UNGATED)
    }
    app = GrpcApp(
        methods,
        streams(anonymous),
        has_leader=server.has_leader,
        size_max=config.message_bytes_max,
        config=config,
        log=log,
        metrics=metrics,
        tracer=tracer,
        guard=LearnerGuard(server.is_learner, config.version),
    )
    app.has_lease_leader = server.has_lease_leader
    app.fast_parsers = FAST_PARSERS
    metrics.user_of = app.user_of
    app.on_finish.append(stop)
    if callers is not None:
        known = Callers(callers, unary, streams, by_certificate=by_certificate)
        app.authenticate(callers.users, known)
    return app


def _unary_services(
    metrics: CallMetrics, queues: Queues
) -> list[Callable[[ClientServer], UnaryMethods]]:
    """Return a builder for each service, so that a new token pays only for the one it calls."""

    def concurrency(server: ClientServer) -> UnaryMethods:
        client = server.local_client()
        sessions = Sessions(client, server.cleanup_client(), queues)
        return {**lock.methods(client, sessions), **election.methods(client, sessions)}

    return [
        kv.methods,
        lease.methods,
        cluster.methods,
        maintenance.methods,
        auth.methods,
        health.methods,
        lambda _server: insight.methods(metrics),
        concurrency,
    ]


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
