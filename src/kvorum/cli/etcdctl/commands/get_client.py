"""The general path of `etcdctl get`, for everything that `get_direct` cannot handle."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import aclosing

from kvorum.cli.etcdctl.session import Session, run_with
from kvorum.cli.shared.cobra import Context
from kvorum.cli.shared.exits import bad_args
from kvorum.cli.shared.settings import Settings
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse


def read(call: Context, settings: Settings, fields: Mapping[str, int | bytes]) -> None:
    """Run the RangeRequest with `fields` and print the response."""
    request = request_of(fields)

    async def body(session: Session) -> None:
        if call.get_bool("stream"):
            response = await _streamed(session, request)
        else:
            response = await session.client.kv.range(request, timeout_s=session.timeout_s)
        write_out = session.display.name
        if call.get_bool("count-only") and write_out != "fields":
            raise bad_args("--count-only is only for `--write-out=fields`")
        value_only = call.get_bool("print-value-only")
        if value_only and write_out != "simple":
            raise bad_args("print-value-only is only for `--write-out=simple`")
        session.display.get(response, value_only=value_only)

    run_with(settings, body)


def request_of(fields: Mapping[str, int | bytes]) -> RangeRequest:
    """Build a RangeRequest from its fields."""
    request = RangeRequest()
    for name, value in fields.items():
        setattr(request, name, value)
    return request


async def _streamed(session: Session, request: RangeRequest) -> RangeResponse:
    """Merge the chunks of a RangeStream, which avoids the message size limit."""
    whole = RangeResponse()
    chunks = session.client.kv.range_stream(request, timeout_s=session.timeout_s)
    async with aclosing(chunks):
        async for chunk in chunks:
            whole.MergeFrom(chunk)
    return whole
