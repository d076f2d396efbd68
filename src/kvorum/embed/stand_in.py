"""Answers the probes of a member whose server is stopped for a repair.

A kubelet that got no answer would kill the member, and each start would begin the download anew.
"""

import socket
from collections.abc import Sequence
from typing import Final

from kvorum.config.config import Config
from kvorum.embed.listeners import Sockets
from kvorum.logs.logger import Logger
from kvorum.rpc.acceptor import Acceptor
from kvorum.rpc.endpoints.metrics import MetricsEndpoint
from kvorum.rpc.endpoints.responses import error
from kvorum.rpc.http.messages import JSON, TEXT, HttpRequest, HttpResponse
from kvorum.rpc.listener import Listener

_METRICS: Final = {"kvorum_db_damaged": 1, "kvorum_db_repairing": 1}


class StandIn:
    """Listens on the client and metrics ports, and leaves them bound when it stops."""

    def __init__(self, config: Config, sockets: Sockets, log: Logger) -> None:
        def listener(bound: Sequence[socket.socket], *, speaks_http2: bool) -> Listener:
            return Listener(
                bound,
                self._handle,
                grpc=None,
                config=config,
                acceptor=Acceptor(log, sockets.reserved_max, evicts_idle=True),
                secured=sockets.secured,
                speaks_http2=speaks_http2,
                log=log,
            )

        self._metrics = MetricsEndpoint([lambda: _METRICS])
        self.metrics = listener(sockets.metrics, speaks_http2=True)
        # A gRPC client that got a connection would send its writes here, and not to a peer.
        self.client = listener([*sockets.client, *sockets.http], speaks_http2=False)

    async def start(self) -> None:
        await self.metrics.start()
        await self.client.start()

    async def stop(self) -> None:
        """Idempotent."""
        await self.metrics.stop(keeps_ports=True)
        await self.client.stop(keeps_ports=True)

    async def _handle(self, request: HttpRequest) -> HttpResponse:
        if request.path == "/livez":
            return HttpResponse(200, b"ok\n", TEXT)
        if request.path == "/health" and request.query.get("serializable") == ["true"]:
            return HttpResponse(200, b'{"health":"true"}', JSON)  # kubeadm's probe before 1.31
        if request.path == "/metrics":
            return self._metrics.handle(request)
        return error(503, "the member is repairing its database")
