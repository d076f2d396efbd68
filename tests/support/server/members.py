"""A single `EtcdServer` on real files, without listeners."""

import asyncio
import contextlib
import inspect
import shutil
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kvorum.auth.jwt_token import load_jwt_tokens
from kvorum.cluster.bootstrap import Bootstrap, bootstrap
from kvorum.cluster.member import Member
from kvorum.logs.logger import NO_LOG
from kvorum.proto.fast_path import parse_fast_put
from kvorum.proto.raftpb import Entry, Message, MessageType
from kvorum.proto.rpc_pb2 import PutRequest, PutResponse, RangeRequest, RangeResponse
from kvorum.runtime.clock import unix_ms
from kvorum.server.bootstrap import open_member
from kvorum.server.options import ServerOptions
from kvorum.server.server import EtcdServer
from tests.support.rows import apply_range

DEADLINE_S = 60.0
CLIENT_URLS = ("http://127.0.0.1:2379",)
PLAN = bootstrap({"m1": ["http://127.0.0.1:2380"]}, "token")
NEVER_S = 3600.0
BATCH_PUTS = 600
NO_TICKS = {"heartbeat_interval_ms": 3_600_000, "election_timeout_ms": 36_000_000}
"""Options that disable Raft ticks."""


class Clock:
    """A monotonic clock that only the test advances."""

    def __init__(self) -> None:
        self.now_s = 1000.0

    def __call__(self) -> float:
        return self.now_s


@dataclass(frozen=True, kw_only=True)
class UncheckedOptions(ServerOptions, whole=True):
    """Server options that may have values which `Config` rejects."""


def options_of(folder: Path, **more: Any) -> ServerOptions:
    defaults: dict[str, Any] = {
        "name": "m1",
        "data_dir": folder,
        "advertise_client_urls": CLIENT_URLS,
        "heartbeat_interval_ms": 20,
        "election_timeout_ms": 200,
        "backend_batch_interval_s": 0.02,
        "unsafe_no_fsync": True,
        "bcrypt_cost": 4,
    }
    return UncheckedOptions(**(defaults | more))


def founding() -> tuple[Bootstrap, Member]:
    """Return the initial cluster and the local member."""
    return PLAN, PLAN.member_named("m1")


@contextlib.asynccontextmanager
async def running(folder: Path, **more: Any) -> AsyncIterator[EtcdServer]:
    """Start a server, wait until it is published, and stop it on exit."""
    options = options_of(folder, **more)
    jwt = options.jwt_options
    tokens = load_jwt_tokens(jwt, options.version, unix_ms, NO_LOG) if jwt else None
    server = EtcdServer(options, open_member(options, founding, NO_LOG), NO_LOG, jwt_tokens=tokens)
    try:
        await asyncio.wait_for(server.start(), DEADLINE_S)
        yield server
    finally:
        await server.stop()


def put_nowait(server: EtcdServer, key: bytes, value: bytes = b"", **more: Any) -> Any:
    """Start a put as the RPC layer does, on the fast path if possible."""
    request: Any = PutRequest(key=key, value=value, **more)
    raw = request.SerializeToString()
    return server.api.put(parse_fast_put(raw) or request, raw)


async def ask(method: Callable[[Any, bytes], Any], request: Any) -> Any:
    """Call a method of the API as the RPC layer does, and wait for its response."""
    response = method(request, request.SerializeToString())
    return (
        await asyncio.wait_for(response, DEADLINE_S) if inspect.isawaitable(response) else response
    )


def forward(server: EtcdServer, data: bytes) -> None:
    """Propose an entry as another member does."""
    server.node.step(Message(MessageType.PROP, server.member_id, 2, entries=[Entry(data=data)]))


async def put(server: EtcdServer, key: bytes, value: bytes = b"", **more: Any) -> int:
    """Put a key and return the revision."""
    response = await asyncio.wait_for(put_nowait(server, key, value, **more), DEADLINE_S)
    return int(PutResponse.FromString(response).header.revision)


async def put_many(server: EtcdServer, count: int, prefix: bytes = b"k") -> None:
    """Put in batches, because the request timeout of each put starts with its batch."""
    keys = [b"%b%06d" % (prefix, n) for n in range(count)]
    for first in range(0, count, BATCH_PUTS):
        await asyncio.gather(*(put_nowait(server, key) for key in keys[first : first + BATCH_PUTS]))


def rows(server: EtcdServer) -> dict[bytes, tuple[bytes, int]]:
    """Every key's value and revision."""
    request = RangeRequest(key=b"\0", range_end=b"\0")
    body = apply_range(
        server.state.store, request, server.state.headers.at(server.state.store.revision)
    )
    kvs = RangeResponse.FromString(bytes(body)).kvs
    return {kv.key: (kv.value, kv.mod_revision) for kv in kvs}


def crashed_copy(folder: Path, to: Path) -> Path:
    """Copy the files as a crash would leave them. No write may be in progress."""
    shutil.copytree(folder, to)
    return to
