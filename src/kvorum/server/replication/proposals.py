"""Encodes requests as Raft entries and proposes them."""

import asyncio
from collections.abc import Callable
from typing import Any

from kvorum.cluster.ids import RequestIds
from kvorum.errors import DecodeError, RequestTooLargeError, malformed
from kvorum.proto import capabilities, entries
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.versions import Version
from kvorum.runtime.clock import monotonic_s
from kvorum.server.interfaces.proposal import ApplyMethod, Proposal
from kvorum.server.options import ServerOptions
from kvorum.server.replication.node import Node
from kvorum.server.replication.pending import PendingTable

Propose = Callable[[bytes, bytes, ApplyMethod, Any], "asyncio.Future[bytes]"]
"""See `Proposals.propose`."""


def canonical(request: Any, raw: bytes) -> bytes:
    """Return the canonical encoding of a request. Raises StatusError if peers cannot parse it."""
    try:
        return entries.canonical(request, raw)
    except DecodeError as error:
        raise malformed(str(error)) from error


class Proposals:
    """Proposes requests, and registers their waiters in `pending`.

    Attributes:
        node: the Raft node. Set before the first proposal: it is built last, because it applies
            entries to the state, which proposes too.
    """

    def __init__(self, options: ServerOptions, ids: RequestIds) -> None:
        self.node: Node
        self.pending = PendingTable()
        self._size_max = options.max_request_bytes
        self._timeout_s = options.request_timeout_s
        self._ids = ids
        self.authorize: Callable[[ApplyMethod], ApplyMethod] | None = None
        """Wraps the method of an anonymous proposal in the RBAC check, once auth is enabled."""
        self.limit_to(options.version)

    def limit_to(self, version: Version) -> None:
        """Reject from now on the requests that members of `version` cannot apply."""
        self._version = version
        self._checked_tags = frozenset(
            entries.tag_of(field.name)
            for field in InternalRaftRequest.DESCRIPTOR.fields
            if capabilities.needed_at_most(field) > version
        )

    def next_id(self) -> int:
        """Return a request ID that is unique in the cluster."""
        return self._ids.next()

    def propose(
        self,
        tag: bytes,
        raw: bytes,
        method: ApplyMethod,
        request: Any,
        auth_fields: bytes = b"",
        *,
        as_leader: bool = False,
    ) -> asyncio.Future[bytes]:
        """Propose a request. The Future gets the result of `method(request)` at apply.

        `auth_fields` is the encoded auth header (`entries.auth_header`). For `as_leader`, see
        `Node.propose_as_leader`.

        Raises:
            RequestTooLargeError, TooManyRequestsError: nothing was proposed.
            StatusError: other members cannot parse the request, or are too old for it.
        """
        return self.propose_canonical(
            tag, canonical(request, raw), method, request, auth_fields, as_leader=as_leader
        ).future()

    def propose_canonical(
        self,
        tag: bytes,
        raw: bytes,
        method: ApplyMethod,
        request: Any,
        auth_fields: bytes = b"",
        original: bytes = b"",
        as_leader: bool = False,
    ) -> Proposal:
        """Propose a canonically encoded request, without allocating a Future.

        If `raw` wraps an `original` request (`mvcc.txn_envelope`), the size limit applies to that.
        """
        request_id = self._ids.next()
        data = entries.encode(tag, raw, request_id, auth_fields)
        if len(data) > self._size_max and (
            not original
            or len(entries.encode(tag, original, request_id, auth_fields)) > self._size_max
        ):
            raise RequestTooLargeError
        if tag in self._checked_tags:
            capabilities.needed_by(entries.decode(data)).require(self._version)
        if self.authorize is not None and not auth_fields:
            method = self.authorize(method)
        if as_leader:
            self.node.propose_as_leader(data)
        else:
            self.node.propose(data)
        proposal = Proposal(method, request, monotonic_s() + self._timeout_s)
        self.pending.add(data, proposal)
        return proposal

    def propose_data(self, data: bytes, method: ApplyMethod, request: Any) -> asyncio.Future[bytes]:
        """Propose an entry that is already encoded."""
        self.node.propose(data)
        proposal = Proposal(method, request, monotonic_s() + self._timeout_s)
        self.pending.add(data, proposal)
        return proposal.future()
