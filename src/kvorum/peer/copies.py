"""Kvorum only: the transfer of a database to a damaged member; see `embed.repair`.

    GET  /kvorum/repair   the member's `RepairState`
    POST /kvorum/repair   asks for a copy, with a random token; the response follows the transfer
    GET  /kvorum/copy     the sender checks that the token is awaited, before it reads its database
    POST /kvorum/copy     the token, and the body of a Raft snapshot

No response has data, because the peer port may be open to anybody. The copy goes to the URL in the
sender's member list, and is taken only with the token.
"""

import asyncio
import hmac
import json
import os
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, closing, contextmanager
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Final

from kvorum.errors import KvorumError
from kvorum.http2.streams import Receiver
from kvorum.logs.logger import Logger
from kvorum.peer.bodies import BodyReceiver, SnapshotBody
from kvorum.peer.checks import parse_hex_id, reject
from kvorum.peer.http import HeaderList, PeerHttpError
from kvorum.peer.options import PeerOptions, request_headers
from kvorum.peer.pipeline import connection_to
from kvorum.peer.snapshots import STUCK_S_MAX, SnapshotReceiver, snapshot_body
from kvorum.proto.raftpb import Message
from kvorum.rpc.http.exchange import Exchange, FixedReceiver
from kvorum.rpc.http.messages import JSON, HttpRequest, HttpResponse
from kvorum.server.interfaces.peers import (
    CopyHandler,
    CopyRefusedError,
    CopyRequest,
    PeerError,
    PeerRefusedError,
    RepairState,
)

REPAIR_PATH: Final = "/kvorum/repair"
COPY_PATH: Final = "/kvorum/copy"
OPEN_S_MAX: Final = 300.0
"""For the sender's commit, and its first pass over the database."""
TRANSFER_S_MAX: Final = 3600.0
_TOKEN: Final = "X-Kvorum-Token"
_DONE: Final = HttpResponse(204, body=b"", content_type="")


async def _call(
    url: str,
    options: PeerOptions,
    method: str,
    path: str,
    headers: HeaderList = (),
    response_timeout_s: float | None = None,
) -> bytes:
    """Send a request without a body, and return the response's. Raises PeerError."""
    with closing(connection_to(url, options, response_timeout_s=response_timeout_s)) as connection:
        response = await connection.request(method, path, [*request_headers(options), *headers])
    if response.status not in {200, 204}:
        raise PeerRefusedError(response.status, response.text)
    return response.body


async def fetch_state(url: str, options: PeerOptions) -> RepairState:
    """Ask a peer for its state. Stock and releases up to 0.10.0 respond with 404."""
    body = await _call(url, options, "GET", REPAIR_PATH)
    try:
        fields = json.loads(body)
        return RepairState(bool(fields["is_damaged"]), bool(fields["is_staying"]))
    except ValueError, TypeError, KeyError:
        raise PeerHttpError(f"the response of {REPAIR_PATH} is malformed") from None


@dataclass(slots=True)
class _Awaited:
    token: str
    target: Path
    idle_s_max: float
    message: Message | None = None


class CopyInbox:
    """Asks for a copy, and takes it; implements `kvorum.rpc.http.router.PathService`.

    Args:
        on_announced: called when a peer has agreed to send its copy.
    """

    def __init__(self, log: Logger, on_announced: Callable[[], None] = lambda: None) -> None:
        self._log = log
        self._on_announced = on_announced
        self._awaited: _Awaited | None = None

    async def download(
        self, url: str, options: PeerOptions, target: Path, index_min: int, room_bytes: int
    ) -> Message:
        """Have the peer at `url` send its database to the file `target`, and return its MsgSnap.

        Raises:
            PeerError: it has refused, or the transfer has failed.
        """
        awaited = _Awaited(
            secrets.token_bytes(16).hex(), target, options.config.raft_read_timeout_s
        )
        headers = [
            (_TOKEN, awaited.token),
            ("X-Kvorum-Index-Min", f"{index_min:x}"),
            ("X-Kvorum-Room-Bytes", f"{room_bytes:x}"),
        ]
        self._awaited = awaited
        asking = asyncio.ensure_future(
            _call(url, options, "POST", REPAIR_PATH, headers, TRANSFER_S_MAX)
        )
        try:
            # TCP alone would not notice a peer that hangs.
            while not (await asyncio.wait((asking,), timeout=awaited.idle_s_max))[0]:
                await fetch_state(url, options)
            asking.result()
        finally:
            self._awaited = None
            if not asking.cancel():
                asking.exception()  # mark as retrieved
        if awaited.message is None:
            raise PeerHttpError("it has sent its copy elsewhere")
        return awaited.message

    def covers(self, request: HttpRequest) -> bool:
        return request.path == COPY_PATH

    def open(self, request: HttpRequest, exchange: Exchange) -> Receiver:
        """Serve `COPY_PATH`: a GET only checks the token, and a POST brings the copy."""
        awaited, token = self._awaited, request.header(_TOKEN.lower().encode())
        if awaited is None or not hmac.compare_digest(token.encode(), awaited.token.encode()):
            return FixedReceiver(reject(403, "no such copy was asked for"), exchange)
        if request.method != "POST":
            self._on_announced()
            return FixedReceiver(_DONE, exchange)
        receiver = SnapshotReceiver(os.fspath(awaited.target.parent))
        take = partial(self._take, awaited)
        return SnapshotBody(exchange, receiver, take, self._log, idle_s_max=awaited.idle_s_max)

    async def _take(self, awaited: _Awaited, receiver: SnapshotReceiver) -> HttpResponse:
        if receiver.file is None:
            return reject(400, "wrong raft message type")
        await receiver.file.flush()
        if awaited is not self._awaited or awaited.message is not None:
            return reject(403, "the copy is no longer awaited")
        os.replace(receiver.file.path, awaited.target)
        awaited.message = receiver.check_complete()
        return _DONE


class CopySender:
    """Serves `REPAIR_PATH`. It sends one copy at a time, and further members wait."""

    def __init__(self, handler: CopyHandler, options: PeerOptions, log: Logger) -> None:
        self._handler = handler
        self._options = options
        self._log = log
        self._sending = asyncio.Lock()
        self._asking: list[int] = []

    def open_state(self, _request: HttpRequest, exchange: Exchange) -> Receiver:
        body = json.dumps(asdict(self._handler.repair_state())).encode()
        return FixedReceiver(HttpResponse(200, body, JSON), exchange)

    def open_request(self, request: HttpRequest, exchange: Exchange) -> Receiver:
        member_id, index_min, room_bytes = (
            parse_hex_id(request.header(name))
            for name in (b"x-server-from", b"x-kvorum-index-min", b"x-kvorum-room-bytes")
        )
        token = request.header(_TOKEN.lower().encode())
        is_valid = token.isascii() and token.isalnum()
        if member_id is None or index_min is None or room_bytes is None or not is_valid:
            return FixedReceiver(reject(400, "the request for a copy is malformed"), exchange)
        exchange.disable_timeout()
        wanted = CopyRequest(member_id, index_min, room_bytes)
        return BodyReceiver(exchange, lambda _: self._respond(wanted, token), self._log)

    async def _respond(self, request: CopyRequest, token: str) -> HttpResponse:
        try:
            self._handler.urls_for(request)  # raises a refusal before the request has to wait
            with self._asked_by(request.member_id):
                async with self._sending:
                    url = await self._find_receiver(self._handler.urls_for(request), token)
                    await self._send(request.member_id, url, token)
        except CopyRefusedError as error:
            return reject(409, str(error))
        except (PeerError, KvorumError, TimeoutError) as error:
            fields = {"to": f"{request.member_id:x}", "error": error}
            self._log.warn("failed to send a copy of the database", **fields)
            return reject(500, f"it has failed to send its copy: {error}")
        return _DONE

    @contextmanager
    def _asked_by(self, member_id: int) -> Iterator[None]:
        """Allow each member one request at a time, which bounds those that wait."""
        if member_id in self._asking:
            raise CopyRefusedError("it is still busy with an earlier request of this member")
        self._asking.append(member_id)
        try:
            yield
        finally:
            self._asking.remove(member_id)

    async def _find_receiver(self, urls: Sequence[str], token: str) -> str:
        """Return the first URL at which the copy is awaited. Raises PeerError."""
        error: PeerError = PeerHttpError("the member has no peer URLs")
        for url in urls:
            try:
                await _call(url, self._options, "GET", COPY_PATH, [(_TOKEN, token)])
            except PeerError as failure:
                error = failure
            else:
                return url
        raise error

    async def _send(self, member_id: int, url: str, token: str) -> None:
        to = f"{member_id:x}"
        self._log.info("sending a copy of the database to a damaged member", to=to, url=url)
        async with AsyncExitStack() as stack:
            async with asyncio.timeout(OPEN_S_MAX):
                database = await stack.enter_async_context(self._handler.open_copy(member_id))
            connection = connection_to(url, self._options, io_timeout_s=STUCK_S_MAX)
            stack.callback(connection.close)
            headers = [*request_headers(self._options), (_TOKEN, token)]
            response = await connection.request("POST", COPY_PATH, headers, snapshot_body(database))
        if response.status != _DONE.status:
            raise PeerRefusedError(response.status, response.text)
        self._log.info("sent a copy of the database", to=to, bytes=database.size_bytes)
