"""`etcd gateway` and `etcd grpc-proxy`: programs of their own, in the one that is the server.

Names of flags, defaults, what is logged and how it ends are etcd's; the words of the help are ours.

Source: stock etcd 3.5.1 and 3.6, run and compared.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvorum.cli.shared.cobra import Group
from kvorum.cli.shared.program import main_of, run_program

_HERE = "kvorum.cli.etcd.proxy_commands"

ROOT = Group(
    "etcd",
    "What stands between clients and a cluster",
    {"gateway": f"{_HERE}:GATEWAY", "grpc-proxy": f"{_HERE}:GRPC_PROXY"},
    usage_on_stderr=True,
)
GATEWAY = Group(
    "gateway",
    "Pass connections on to the members of a cluster",
    {"start": "kvorum.cli.etcd.gateway:start"},
)
GRPC_PROXY = Group(
    "grpc-proxy",
    "Answer clients of etcd with the help of a cluster",
    {"start": "kvorum.cli.etcd.grpc_proxy:start"},
)


def run(line: Sequence[str]) -> int:
    """Run a command line; the exit code."""
    return run_program(ROOT, line)


def main() -> None:
    """Run the command that the process was started with."""
    main_of(run)
