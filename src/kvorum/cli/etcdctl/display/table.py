"""`--write-out=table`, for the member and endpoint commands."""

from collections.abc import Sequence

from kvorum.cli.etcdctl.display.base import Display, EndpointHash, EndpointHealth, EndpointStatus
from kvorum.cli.etcdctl.display.rows import hash_table, member_row, status_table, truth
from kvorum.cli.shared.grid import render
from kvorum.cli.shared.output_version import V3_7, is_since
from kvorum.cli.shared.stdio import write_text
lazy from kvorum.proto.rpc_pb2 import MemberListResponse

MEMBER_HEADINGS = ("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner")
HEALTH_HEADINGS = ("endpoint", "health", "took", "error")


class TableDisplay(Display):
    """Prints one table per result."""

    name = "table"

    def member_list(self, response: MemberListResponse) -> None:
        _print(MEMBER_HEADINGS, [member_row(member) for member in response.members], [self.version])

    def endpoint_health(self, healths: Sequence[EndpointHealth]) -> None:
        rows = [[one.endpoint, truth(one.healthy), one.took, one.error] for one in healths]
        _print(HEALTH_HEADINGS, rows, [self.version])

    def endpoint_status(self, statuses: Sequence[EndpointStatus]) -> None:
        _print(*status_table(statuses), [one.response.version for one in statuses])

    def endpoint_hash_kv(self, hashes: Sequence[EndpointHash]) -> None:
        _print(*hash_table(hashes), [self.version])


def _print(headings: Sequence[str], rows: Sequence[Sequence[str]], versions: list[str]) -> None:
    """Print a table, with the box borders of etcdctl 3.7 if all members' `versions` have them."""
    is_boxed = bool(versions) and all(is_since(V3_7, version) for version in versions)
    write_text(render(headings, rows, is_boxed=is_boxed))
