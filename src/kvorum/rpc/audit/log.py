"""The audit log: one line of JSON per call.

    {"ts":"2026-11-21T10:18:00.123456+00:00","user":"alice","certificate":"laptop",
     "remote":"10.0.0.7:51234","method":"KV/Put","code":"OK","revision":12,"took_ms":1.8,
     "keys":[{"put":"/a"}]}

It records all mutating calls, all calls denied for lack of permission, and snapshots, which expose
every key. Read-only calls are sampled.
"""

import json
import random
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial
from json.encoder import encode_basestring as _quoted
from typing import Any, Final

from kvorum.errors import Code
from kvorum.proto.rpc_pb2 import AlarmRequest, ResponseHeader, TxnRequest
from kvorum.rpc.audit.backlog import Backlog
from kvorum.rpc.audit.denials import denial_code
from kvorum.rpc.audit.streams import AuditedStream
from kvorum.rpc.grpc.calls import StreamMethod
from kvorum.rpc.metrics.calls import Client, EndedCall
from kvorum.rpc.metrics.requests import (
    INSPECTED_PARTS_MAX,
    READS,
    Touch,
    has_more_parts,
    loggable_fields,
    text_of,
    touched,
)
from kvorum.server.scheduling.long_response import LongResponse

KEYS: Final = "KV/"
TXN: Final = "KV/Txn"
ALARM: Final = "Maintenance/Alarm"
TOUCHES_MAX: Final = 128
"""Key ranges listed per line. Ranges that may have been written are always listed."""
_AUTH_ERRORS: Final = frozenset(
    {Code.PERMISSION_DENIED, Code.UNAUTHENTICATED, Code.INVALID_ARGUMENT}
)
"""INVALID_ARGUMENT is the code for a client with neither token nor certificate."""
_NAMES: Final[dict[int, str]] = {code: code.go_name for code in Code}
_HEADER_TAG: Final = 0x0A
"""Tag of the first field of every response."""


class AuditLog:
    """Writes an audit record for each call.

    Args:
        write: takes a line.
        reads: sampling rate of read-only calls; 0.01 is one in a hundred.
        prefixes: record only keys with one of these prefixes; empty means all. Calls without keys
            are always recorded.
    """

    def __init__(
        self,
        write: Callable[[str], None],
        *,
        reads: float,
        prefixes: Sequence[bytes],
    ) -> None:
        self._write = write
        self.backlog = Backlog(write)
        self._reads = reads
        self._prefixes = prefixes
        self.user_of: Callable[[Client], bytes] = _nobody

    def wants(self, path: str) -> bool:
        """Return whether successful calls of this method may be recorded."""
        return self._reads > 0 or _method(path) not in READS

    def delays(self, kind: Any, raw: bytes) -> bool:
        """Return whether a request must `wait_room` before it starts."""
        return len(raw) > INSPECTED_PARTS_MAX and kind is TxnRequest and self.backlog.is_full

    async def wait_room(self) -> None:
        await self.backlog.wait_room()

    def report(self, path: str, call: EndedCall) -> None:
        """Record a finished call, subject to sampling and the prefix filter."""
        method = _method(path)
        if method in READS and not self._takes_read(call):
            return
        request = call.request()
        if method == ALARM and request.action == AlarmRequest.GET and not self._takes_read(call):
            return
        is_long = (
            method == TXN
            and len(call.message) > INSPECTED_PARTS_MAX
            and has_more_parts(request, INSPECTED_PARTS_MAX)
        )
        head = self._head(method, call)
        if is_long and call.status not in _AUTH_ERRORS:  # a denied one is cut short instead
            self.backlog.add(partial(self._line, head, method, request, call, is_cut=False))
        elif line := self._line(head, method, request, call, is_cut=is_long):
            self._write(line)

    def streaming(self, method: StreamMethod, path: str, client: Client) -> StreamMethod:
        return partial(AuditedStream, method, self, path, client)

    def _head(self, method: str, call: EndedCall) -> str:
        """Start a record. By hand takes half the time of a JSON encoder: every put waits for it."""
        client = call.client
        line = f'{{"ts":"{datetime.now(UTC).isoformat(timespec="microseconds")}",'
        user = client.user or self.user_of(client)
        for name, value in (("user", user), ("certificate", client.common_name)):
            if value:
                line += f'"{name}":{_quoted(value.decode(errors="replace"))},'
        line += f'"remote":"{client.remote}","method":"{method}","code":"{_NAMES[call.status]}",'
        revision = _revision(call.response)
        return f'{line}"revision":{revision},' if revision else line

    def _line(self, line: str, method: str, request: Any, call: EndedCall, *, is_cut: bool) -> str:
        """Complete a record, or return "" if it is filtered out. Runs on any thread.

        `line` is its `_head`. With `is_cut`, only a transaction's first compares and operations are
        inspected, so no prefix filters it out. A `Touch` is one action on a key range.
        """
        lists_writes = call.status not in _AUTH_ERRORS  # a denied call has written nothing
        listed: list[str] = []
        count, writes, has_prefix = 0, False, is_cut or not self._prefixes
        for touch in touched(request, INSPECTED_PARTS_MAX if is_cut else None):
            writes = writes or touch.is_write
            has_prefix = has_prefix or any(map(touch.overlaps, self._prefixes))
            if count < TOUCHES_MAX or (lists_writes and touch.is_write):
                listed.append(_shown(touch))
            count += 1
        if (count and not has_prefix) or (
            method == TXN and not writes and not self._takes_read(call)
        ):
            return ""
        if count:
            line += f'"keys":[{",".join(listed)}],'
            if count > len(listed):
                line += f'"more_keys":{count - len(listed)},'
        if not (count and method.startswith(KEYS)):
            fields = loggable_fields(request)
            if fields:
                line += f'"request":{json.dumps(fields, ensure_ascii=False)},'
        return f'{line}"took_ms":{call.took_s * 1000:.3f}}}\n'

    def _takes_read(self, call: EndedCall) -> bool:
        """Return whether to record a read: always if it was denied, otherwise by sampling."""
        is_denied = call.status in _AUTH_ERRORS or denial_code(call.error_text) is not None
        return is_denied or random.random() < self._reads


def _nobody(_client: Client) -> bytes:
    return b""  # the default of `user_of`: no user name


def _method(path: str) -> str:
    """Shorten `/etcdserverpb.KV/Put` to `KV/Put`."""
    return path.rpartition(".")[2]


def _shown(touch: Touch) -> str:
    end = f',"range_end":{_quoted(text_of(touch.range_end))}' if touch.range_end else ""
    return f'{{"{touch.action}":{_quoted(text_of(touch.key))}{end}}}'


def _revision(response: bytes | LongResponse | None) -> int:
    """Return the revision in a response's header, or 0 without a header."""
    start = response.parts[0] if isinstance(response, LongResponse) else response
    if not start or start[0] != _HEADER_TAG:
        return 0
    # A header has less than 128 bytes, so its length is the one byte after the tag.
    return ResponseHeader.FromString(start[2 : 2 + start[1]]).revision
