"""The command tree of `etcd gateway` and `etcd grpc-proxy`.

Flag names, defaults, log lines and exit codes are etcd's; the help texts are ours.

Source: stock etcd 3.5.1 and 3.6, run and compared.
"""

from collections.abc import Sequence

from kvorum.cli.etcd.process import unblock_stderr
from kvorum.cli.shared.cobra import Group
from kvorum.cli.shared.program import run_main, run_program
from kvorum.logs.outputs import Log, early_logger
from kvorum.runtime.garbage import collecting_garbage

_HERE = "kvorum.cli.etcd.proxy_commands"

ROOT = Group(
    "etcd",
    "Proxies between clients and a cluster",
    {"gateway": f"{_HERE}:GATEWAY", "grpc-proxy": f"{_HERE}:GRPC_PROXY"},
    usage_on_stderr=True,
)
GATEWAY = Group(
    "gateway",
    "TCP proxy that forwards connections to the members of a cluster",
    {"start": "kvorum.cli.etcd.gateway:start"},
)
GRPC_PROXY = Group(
    "grpc-proxy",
    "gRPC proxy that caches reads and coalesces watches and lease keep-alives",
    {"start": "kvorum.cli.etcd.grpc_proxy:start"},
)


def run(line: Sequence[str]) -> int:
    return run_program(ROOT, line)


def main() -> None:
    unblock_stderr()
    Log(early_logger()).route_libraries()
    with collecting_garbage():
        run_main(run)
