"""The server of the peer HTTP API: members, version, leases, hashKV and promotion.

Source: docs/facts/peer.md, "Endpoints".
"""

import json
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Any, Final

from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.errors import (
    DecodeError,
    LearnerNotReadyError,
    LeaseNotFoundError,
    MemberNotFoundError,
    MemberNotLearnerError,
    NotLeaderError,
    RequestError,
    TooManyRequestsError,
    UnavailableError,
    WireError,
)
from kvorum.golang.text import read_digits
from kvorum.http2.streams import Receiver
from kvorum.logs.logger import Logger
from kvorum.peer.bodies import BodyHandler, BodyReceiver
from kvorum.peer.checks import method_not_allowed, reject
from kvorum.peer.options import PeerOptions
from kvorum.peer.renewals import BATCH_PATH, decode_numbers, encode_numbers
from kvorum.proto.lease_pb2 import LeaseInternalRequest, LeaseInternalResponse
from kvorum.proto.rpc_pb2 import (
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseTimeToLiveResponse,
    ResponseHeader,
)
from kvorum.proto.versions import Version
from kvorum.rpc.http.exchange import Exchange, FixedReceiver
from kvorum.rpc.http.messages import JSON, HttpRequest, HttpResponse
from kvorum.server.interfaces.peers import DefragReason, PeerApiHandler

PROTOBUF: Final = "application/protobuf"
HASH_PATH: Final = "/members/hashkv"
DOWNGRADE_SINCE: Final = Version(3, 5)
PROMOTE_PATH: Final = "/members/promote/"

_PROMOTE_STATUS: Final[dict[type[WireError], int]] = {
    MemberNotFoundError: 404,
    MemberNotLearnerError: 412,
    LearnerNotReadyError: 412,
}
_PROMOTE_TEXT: Final[dict[type[WireError], str]] = {
    MemberNotFoundError: "membership: ID not found",
    MemberNotLearnerError: "membership: can only promote a learner member",
}
"""Error texts that differ from those sent to clients."""

NOT_JOINED: Final = HttpResponse(503, b"the member has not joined its cluster yet\n")
"""Another joining member believes the first response. After an error it asks the next member."""


class PeerApiService:
    """The peer port's endpoints other than Raft's."""

    def __init__(self, info: PeerApiHandler, options: PeerOptions, log: Logger) -> None:
        self._info = info
        self._options = options
        self._cluster = (("X-Etcd-Cluster-ID", f"{options.cluster_id:x}"),)
        self._log = log

    def open(self, request: HttpRequest, exchange: Exchange) -> Receiver | None:
        """Start handling a request, or return None for an unknown path."""
        path = request.path
        if path == "/version":
            return self._get(request, exchange, self._versions)
        if path == "/members":
            return self._get(request, exchange, self._members)
        if path == "/downgrade/enabled" and self._options.version >= DOWNGRADE_SINCE:
            return self._get(request, exchange, self._downgrade_enabled)
        if path == HASH_PATH:
            return self._with_body(request, exchange, "GET", self._hash_kv)
        if path == "/leases":
            return self._with_body(request, exchange, "POST", self._renew)
        if path == BATCH_PATH:  # Kvorum only
            return self._with_body(request, exchange, "POST", self._renew_batch)
        if path == "/leases/internal":
            return self._with_body(request, exchange, "POST", self._time_to_live)
        if path == "/kvorum/database":  # Kvorum only
            return self._with_body(request, exchange, "POST", self._database)
        if path.startswith(PROMOTE_PATH):
            word = path.removeprefix(PROMOTE_PATH)  # the member ID, in decimal
            token = request.header(b"authorization").encode("latin-1") or None
            return self._with_body(request, exchange, "POST", lambda _: self._promote(word, token))
        return None

    def _get(
        self, request: HttpRequest, exchange: Exchange, respond: Callable[[], HttpResponse]
    ) -> Receiver:
        if request.method != "GET":
            return FixedReceiver(method_not_allowed("GET"), exchange)
        self._add_cluster_id(request, exchange)
        return FixedReceiver(respond(), exchange)

    def _add_cluster_id(self, request: HttpRequest, exchange: Exchange) -> None:
        """Add the cluster ID header, on the same endpoints as stock."""
        if request.path.startswith(("/members", "/downgrade/")) and request.path != HASH_PATH:
            exchange.common = self._cluster

    def _with_body(
        self, request: HttpRequest, exchange: Exchange, method: str, respond: BodyHandler
    ) -> Receiver:
        if request.method != method:
            sends_allow = not request.path.startswith("/leases")
            return FixedReceiver(method_not_allowed(method if sends_allow else ""), exchange)
        self._add_cluster_id(request, exchange)
        peer_cluster_id = request.header(b"x-etcd-cluster-id")
        if request.path == HASH_PATH and peer_cluster_id and peer_cluster_id != self._cluster[0][1]:
            return FixedReceiver(reject(412, "cluster ID mismatch"), exchange)
        return BodyReceiver(exchange, respond, self._log)

    def _versions(self) -> HttpResponse:
        return HttpResponse(200, _json(self._info.versions()), JSON)

    def _members(self) -> HttpResponse:
        if not self._info.has_joined():
            return NOT_JOINED
        members = [member_json(member) for member in self._info.members()]
        return HttpResponse(200, _json(members) + b"\n", JSON)

    def _downgrade_enabled(self) -> HttpResponse:
        if not self._info.has_joined():
            return NOT_JOINED
        return HttpResponse(200, _json(self._info.downgrade_enabled()), "text/plain")

    async def _promote(self, word: str, token: bytes | None) -> HttpResponse:
        if not (word.isascii() and word.isdecimal() and read_digits(word) < 2**64):
            return reject(404, f"member {word} not found in cluster")
        try:
            await self._info.promote(int(word), token)
        except WireError as error:
            kind = type(error)
            return reject(_PROMOTE_STATUS.get(kind, 500), _PROMOTE_TEXT.get(kind, error.message))
        return self._members()

    def _hash_kv(self, body: bytes) -> HttpResponse | Awaitable[HttpResponse]:
        try:
            document = json.loads(body)
        except ValueError, RecursionError:
            document = ""  # rejected below
        # As in Go's JSON decoding, a missing field is zero.
        revision = document.get("revision") if isinstance(document, dict) else document
        revision = 0 if revision is None else revision
        is_number = isinstance(revision, int) and not isinstance(revision, bool)
        if not is_number or not isinstance(document, dict | None):
            return reject(400, "error unmarshalling request")
        return self._hash_at(revision)

    async def _hash_at(self, revision: int) -> HttpResponse:
        try:
            current, value, compacted, hashed = await self._info.hash_kv_here(revision)
        except RequestError as error:
            return reject(400, error.message.removeprefix("etcdserver: "))
        fields = {
            "header": {"revision": current},
            "hash": value,
            "compact_revision": compacted,
            "hash_revision": hashed,
        }
        return HttpResponse(200, _json({k: v for k, v in fields.items() if v}), JSON, self._cluster)

    def _database(self, body: bytes) -> HttpResponse:
        """Report the database's state. A non-empty body is a reason to defragment."""
        try:
            reason = DefragReason(body.decode()) if body else None
        except ValueError:
            return reject(400, "the reason is not known")
        return HttpResponse(200, _json(asdict(self._info.database(reason))), JSON)

    def _renew(self, body: bytes) -> HttpResponse | Awaitable[HttpResponse]:
        try:
            request = LeaseKeepAliveRequest.FromString(body)
        except ProtobufDecodeError:
            return reject(400, "error unmarshalling request")
        return self._renew_here(request.ID)

    async def _renew_here(self, lease_id: int) -> HttpResponse:
        try:
            ttl_s = await self._info.lease_renew_here(lease_id)
        except LeaseNotFoundError:
            return reject(404, "lease not found")
        except NotLeaderError:
            return reject(400, "not a primary lessor")  # as in stock; the other endpoint uses 500
        except UnavailableError, TooManyRequestsError:
            return reject(408, "waiting for node to catch up its applied index has timed out")
        response = LeaseKeepAliveResponse(ID=lease_id, TTL=ttl_s)
        return HttpResponse(200, response.SerializeToString(), PROTOBUF)

    async def _renew_batch(self, body: bytes) -> HttpResponse:
        try:
            lease_ids = decode_numbers(body)
        except DecodeError as error:
            return reject(400, str(error))
        ttls = await self._info.lease_renew_ready(lease_ids)
        return HttpResponse(200, encode_numbers(ttls), "application/octet-stream")

    def _time_to_live(self, body: bytes) -> HttpResponse | Awaitable[HttpResponse]:
        try:
            request = LeaseInternalRequest.FromString(body).LeaseTimeToLiveRequest
        except ProtobufDecodeError:
            return reject(400, "error unmarshalling request")
        return self._time_to_live_here(request.ID, request.keys)

    async def _time_to_live_here(self, lease_id: int, with_keys: bool) -> HttpResponse:
        try:
            life = await self._info.lease_time_to_live_here(lease_id, with_keys=with_keys)
        except LeaseNotFoundError:
            return reject(404, "lease not found")
        except NotLeaderError:
            return reject(500, "not a primary lessor")
        except UnavailableError, TooManyRequestsError:
            return reject(408, "waiting for node to catch up its applied index has timed out")
        response = LeaseInternalResponse(
            LeaseTimeToLiveResponse=LeaseTimeToLiveResponse(
                header=ResponseHeader(),  # a stock member crashes without it
                ID=lease_id,
                TTL=life.remaining_s,
                grantedTTL=life.granted_s,
                keys=life.keys,
            )
        )
        return HttpResponse(200, response.SerializeToString(), PROTOBUF)


def member_json(member: dict[str, Any]) -> dict[str, Any]:
    """Build a member's JSON record, with Go's key order and omitted fields."""
    record: dict[str, Any] = {"id": member["ID"], "peerURLs": list(member["peerURLs"])}
    if member["isLearner"]:
        record["isLearner"] = True
    if member["name"]:
        record["name"] = member["name"]
    if member["clientURLs"]:
        record["clientURLs"] = list(member["clientURLs"])
    return record


def _json(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()
