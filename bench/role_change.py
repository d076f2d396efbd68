"""The longest stall of a member when a role changes under 10,000 watchers.

    python -m bench.role_change [--watchers 10000] [NAME[=COMMAND]...]

Each watcher has its own key. They share one stream, or have one each. The role first gains a
permission, and then loses the one that they need. Meanwhile a probe reads a key every millisecond.
Its longest read is the stall. On a busy machine, go by the CPU time that the member's event loop
has used during one read.
"""

import argparse
import time
from contextlib import ExitStack, closing
from pathlib import Path

from tests.support.bare_clients import Http2, request_of
from tests.support.interop.auth_matrix import Target
from tests.support.servers import Server
from tests.support.waiting import wait_until

from bench.arguments import between, commands_of, run
from bench.first_start import new_member, timed_start
from bench.results import Figures
from bench.rounds import add_round_flags, run_rounds
from kvorum.rpc.grpc.frames import frame
from kvorum.server.api.watch_permissions import RECHECK_INTERVAL_S

PROBE_S = 2 * RECHECK_INTERVAL_S + 2
CONNECTIONS = 100
WATCHERS = "etcd_debugging_mvcc_watcher_total"


def open_watches(server: Server, token: str, count: int, streams: int, stack: ExitStack) -> None:
    """Open watches whose responses stay in the sockets, so that they cost the probe no time."""
    requests = [
        frame(request_of("Watch.Watch", create_request={"key": b"a%d" % key}).SerializeToString())
        for key in range(count)
    ]
    connections = min(streams, CONNECTIONS)
    for number in range(connections):
        client = stack.enter_context(Http2(server.client_port, None))
        for stream in range(number, streams, connections):
            last = client.start("Watch.Watch", b"".join(requests[stream::streams]), token)
        client.wait(last, for_end=False)


def probe(server: Server, token: str, duration_s: float = PROBE_S) -> Figures:
    def loop_cpu_s() -> float:
        return int(Path(f"/proc/{server.pid}/schedstat").read_text().split()[0]) / 1e9

    stall_s = cpu_s = 0.0
    with Http2(server.client_port, None) as client:
        until_s = time.monotonic() + duration_s
        while (started_s := time.monotonic()) < until_s:
            cpu_before_s = loop_cpu_s()
            client.call("KV.Range", token, key=b"a1", serializable=True)
            stall_s = max(stall_s, time.monotonic() - started_s)
            cpu_s = max(cpu_s, loop_cpu_s() - cpu_before_s)
            time.sleep(0.001)
    return {"longest read, ms": stall_s * 1000, "CPU during one read, ms": cpu_s * 1000}


def measure(command: str, count: int, streams: int) -> Figures:
    with ExitStack() as stack:
        server = new_member(command, stack)
        timed_start(server)
        target = stack.enter_context(closing(Target(server.target)))
        target.prepare()
        root = target.token("root")
        open_watches(server, target.token("reader"), count, streams, stack)
        wait_until(lambda: server.metric(WATCHERS) == count, "all watches are open")
        target.auth("RoleGrantPermission", root, name="reader", perm={"key": b"b1"})
        figures = {f"grant: {name}": value for name, value in probe(server, root).items()}
        target.auth("RoleRevokePermission", root, role="reader", key=b"a", range_end=b"b")
        figures |= {f"revoke: {name}": value for name, value in probe(server, root).items()}
        figures["revoke: watchers ended"] = count - server.metric(WATCHERS)
    return {f"{streams:,} streams, {name}": value for name, value in figures.items()}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.role_change", description=__doc__)
    parser.add_argument("servers", nargs="*", metavar="NAME[=COMMAND]", default=["pure"])
    add_round_flags(parser, 3)
    parser.add_argument("--watchers", type=between(2, 50_000), default=10_000)
    chosen = parser.parse_args()
    commands, count = commands_of(chosen.servers, parser), chosen.watchers

    def measure_round(names: list[str]) -> dict[str, Figures]:
        return {
            name: measure(commands[name], count, 1) | measure(commands[name], count, count)
            for name in names
        }

    run_rounds(commands, chosen, measure_round)


if __name__ == "__main__":
    run(main)
