"""Whether the members accept each other's auth tokens.

Other requests may hide a mismatch, because the client logs in again at a member that rejects it.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress

from kvorum.client import Client
from kvorum.client.calls.methods import RANGE
from kvorum.errors import InvalidAuthTokenError, PermissionDeniedError, WireError
from kvorum.ops.doctor.findings import CLUSTER, Check, Finding, Findings, Severity
from kvorum.ops.node.command_line import flags_of
from kvorum.ops.status.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.ops.status.member_reads import REQUEST_TIMEOUT_S
from kvorum.proto.rpc_pb2 import RangeRequest

TOKEN_FIX = "Check that all members have the same --auth-token and keys."


async def probe_token(client: Client, view: ClusterView) -> dict[str, bool]:
    """Return, by label, whether each member accepts one token. Empty if the client has none."""
    accepts = await _send_token(client, view)
    if all(accepts.values()):
        return accepts
    # A restart or an idle time also ends a simple token on one member, so only a new one counts.
    async with client.at(*client.endpoints) as fresh:
        with suppress(WireError):
            await fresh.authenticate()
            # Stock rejects a token until it has applied the login. This lets each member catch up.
            await fetch_cluster_status(client)
        return await _send_token(fresh, view)


async def _send_token(client: Client, view: ClusterView) -> dict[str, bool]:
    with suppress(WireError):
        await client.authenticate()
    if not (metadata := client.transport.cached_token):
        return {}
    caller = client.transport.as_caller(dict(metadata)["token"], require_leader=False)
    request = RangeRequest(key=b"\0", count_only=True, serializable=True)
    accepts = {}

    async def send(member: MemberView) -> None:
        try:
            await caller.unary(
                RANGE, request, timeout_s=REQUEST_TIMEOUT_S, endpoint=member.endpoint
            )
        except (InvalidAuthTokenError, PermissionDeniedError) as error:
            accepts[member.label] = isinstance(error, PermissionDeniedError)
        except WireError:
            pass  # the check of its status reports that
        else:
            accepts[member.label] = True

    await asyncio.gather(*(send(member) for member in view.members if member.status))
    return accepts


def check_tokens(accepts: Mapping[str, bool], lines: Mapping[str, Sequence[str]]) -> Findings:
    """Judge the result of `probe_token`, or without one, the members' command lines."""
    if accepts:
        if sides := _split(accepts):
            text = f"a token is accepted by {sides[0]}, and rejected by {sides[1]}"
            yield Finding(Severity.PROBLEM, Check.TOKENS, CLUSTER, "rejected", text, TOKEN_FIX)
        return
    has_jwt = {
        label: flags.get("auth-token", "").startswith("jwt")
        for label, line in lines.items()
        if "name" in (flags := flags_of(line))  # or a file or variables configure it
    }
    if sides := _split(has_jwt):
        text = f"--auth-token=jwt is on the command line of {sides[0]}, but not of {sides[1]}"
        fix = f"{TOKEN_FIX} With --user, `kvorum doctor` tries a token on each."
        yield Finding(Severity.WARNING, Check.TOKENS, CLUSTER, "different flags", text, fix)


def _split(answers: Mapping[str, bool]) -> tuple[str, str] | None:
    """Return the labels with True and those with False; None if all agree."""
    yes = ", ".join(sorted(label for label, answer in answers.items() if answer))
    no = ", ".join(sorted(label for label, answer in answers.items() if not answer))
    return (yes, no) if yes and no else None
