"""The proxy's gRPC routing table: forwarded, cached and coalesced methods."""

from typing import Any
from weakref import WeakSet

from kvorum.client.calls.methods import LEASE_KEEP_ALIVE, LEASE_REVOKE, MEMBER_LIST, RANGE, WATCH
from kvorum.client.calls.transport import Transport
from kvorum.logs.logger import Logger
from kvorum.proxy.cache import RangeCache
from kvorum.proxy.connections import AlwaysAuthenticate, Caller, ProxyCallers
from kvorum.proxy.forward import STREAMS, UNARY, UnaryHandler, forward_stream, forward_unary
from kvorum.proxy.kv import CachedKeys, in_order
from kvorum.proxy.leases import Renewals
from kvorum.proxy.members import Members
from kvorum.proxy.namespace import Namespace
from kvorum.proxy.watch_broadcast import Feeds, WatchMetrics
from kvorum.proxy.watches import Watches
from kvorum.rpc.grpc.calls import Call, CallHandler
from kvorum.rpc.grpc.routing import GrpcApp
from kvorum.rpc.metrics.calls import CallMetrics
from kvorum.rpc.options import RpcConfig
from kvorum.rpc.services.lease import KeepAlives


class ProxyServices:
    """Builds the proxy's gRPC application. For `keeps_order`, see `proxy.kv.in_order`."""

    def __init__(
        self,
        transport: Transport,
        members: Members,
        namespace: Namespace | None,
        calls: CallMetrics,
        config: RpcConfig,
        log: Logger,
        *,
        keeps_order: bool,
    ) -> None:
        self.cache = RangeCache()
        self.watches = WatchMetrics()
        self._namespace = namespace
        self._renewals: WeakSet[Renewals] = WeakSet()
        self._revoke = forward_unary(LEASE_REVOKE.path, namespace)
        unary: dict[str, UnaryHandler] = {path: forward_unary(path, namespace) for path in UNARY}
        unary |= CachedKeys(dict(unary), self.cache).methods()
        if keeps_order:
            unary[RANGE.path] = in_order(unary[RANGE.path])
        unary[LEASE_REVOKE.path] = self._lease_revoke
        if members.hides_cluster:
            unary[MEMBER_LIST.path] = members.handle
        streams = {path: forward_stream(path, namespace, log) for path in STREAMS}
        streams |= {WATCH.path: self._watch, LEASE_KEEP_ALIVE.path: self._keep_alive}
        kinds = {
            **STREAMS,
            WATCH.path: WATCH.request,
            LEASE_KEEP_ALIVE.path: LEASE_KEEP_ALIVE.request,
        }
        self.app = GrpcApp(
            {path: (UNARY[path].request, _nobody) for path in unary},
            {path: (kinds[path], _nobody) for path in streams},
            config=config,
            has_leader=lambda: True,  # the member checks it on the forwarded call
            size_max=config.message_bytes_max,
            log=log,
            metrics=calls,
        )
        self.app.authenticate(AlwaysAuthenticate(), ProxyCallers(transport, unary, streams))

    def _watch(self, caller: Caller, call: Call) -> CallHandler:
        if caller.feeds is None:
            caller.feeds = Feeds(caller, self._namespace, self.watches)
        return Watches(caller.feeds, call)

    def _keep_alive(self, caller: Caller, call: Call) -> CallHandler:
        if caller.renewals is None:
            caller.renewals = Renewals(caller)
            self._renewals.add(caller.renewals)
        return KeepAlives(caller.renewals, call)

    async def _lease_revoke(self, caller: Caller, request: Any, raw: bytes) -> bytes:
        try:
            return await self._revoke(caller, request, raw)
        finally:
            self.cache.clear()  # the lease may have had keys
            for renewals in self._renewals:
                renewals.forget(request.ID)


def _nobody(*_arguments: Any) -> Any:
    """Fill `GrpcApp`'s table of methods without auth. `ProxyCallers` supplies the real ones."""
    raise AssertionError("methods are bound per caller")
