"""`--write-out=table`, for the member and endpoint commands."""

from __future__ import annotations

from collections.abc import Sequence

from kvorum.cli.etcdctl.display.base import Display, EndpointHash, EndpointStatus
from kvorum.cli.etcdctl.display.rows import hash_table, status_table
from kvorum.cli.etcdctl.plain import EndpointHealth, member_row, truth
from kvorum.cli.shared.grid import render
from kvorum.cli.shared.stdio import write_text
from kvorum.proto.rpc_pb2 import MemberListResponse

MEMBER_HEADINGS = ("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner")
HEALTH_HEADINGS = ("endpoint", "health", "took", "error")


class TableDisplay(Display):
    """Prints one table per result."""

    name = "table"

    def member_list(self, response: MemberListResponse) -> None:
        write_text(render(MEMBER_HEADINGS, [member_row(member) for member in response.members]))

    def endpoint_health(self, healths: Sequence[EndpointHealth]) -> None:
        rows = [[one.endpoint, truth(one.healthy), one.took, one.error] for one in healths]
        write_text(render(HEALTH_HEADINGS, rows))

    def endpoint_status(self, statuses: Sequence[EndpointStatus]) -> None:
        write_text(render(*status_table(statuses)))

    def endpoint_hash_kv(self, hashes: Sequence[EndpointHash]) -> None:
        write_text(render(*hash_table(hashes)))
