"""Keeps a page's requests in the cluster that it shows.

An endpoint may come to lead to another cluster, as a forwarded port does.
"""

from contextvars import ContextVar

from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.client.kv import KV, only_reads
from kvorum.console.attempts import UnknownOutcomeError
from kvorum.errors import KvorumError, NoSpaceError, WireError
from kvorum.ops.keys.reader import is_too_large
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse, TxnRequest, TxnResponse

shown_cluster: ContextVar[str] = ContextVar("shown_cluster", default="")
"""The argument `cluster` of the current request: an ID in hex. Empty accepts any cluster."""
seen_cluster: ContextVar[str] = ContextVar("seen_cluster", default="")
"""The ID of the cluster that has responded to the current request. A page learns it so."""


class OtherClusterError(KvorumError):
    """The cluster that has responded is not the one that the page shows."""


class UnconfirmedError(OtherClusterError):
    """Nothing is left that could tell whether it is the same cluster. Only the user knows."""


def is_shown(cluster_id: int) -> bool:
    return shown_cluster.get() in {"", f"{cluster_id:x}"}


def require_shown(cluster_id: int) -> None:
    if not is_shown(cluster_id):
        raise OtherClusterError(
            f"the endpoint now leads to cluster {cluster_id:x}, not to {shown_cluster.get()}"
        )
    seen_cluster.set(f"{cluster_id:x}")


class CheckedKV(KV):
    """Checks the ID in each read's response, and directly before each write.

    A write that may have been applied raises UnknownOutcomeError, which no failed read does.
    """

    __slots__ = ()

    async def range(self, request: RangeRequest, *, timeout_s: Timeout = DEFAULT) -> RangeResponse:
        response = await super().range(request, timeout_s=timeout_s)
        require_shown(response.header.cluster_id)
        return response

    async def commit(self, request: TxnRequest, *, timeout_s: Timeout = DEFAULT) -> TxnResponse:
        if only_reads(request):
            response = await super().commit(request, timeout_s=timeout_s)
            require_shown(response.header.cluster_id)
            return response
        if shown_cluster.get():
            # No transaction can compare the ID. Whoever may compare a key may also read it.
            await self.get(request.compare[0].key, count_only=True)
        try:
            return await super().commit(request, timeout_s=timeout_s)
        except NoSpaceError:  # the write is no longer under way, so the keys tell
            raise
        except WireError as error:
            if error.maybe_done and not is_too_large(error):
                raise UnknownOutcomeError(error) from error
            raise
