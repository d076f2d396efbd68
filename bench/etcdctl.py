"""Run time of etcdctl, against one stock 3.6 member, without TLS and with mTLS (RSA, as kubeadm).

    python -m bench.etcdctl [NAME[=COMMAND]...]

The servers are those of `bench.production`. Each stands for the `etcdctl` beside its `etcd`.
"""

import argparse
import compileall
import os
import shlex
import subprocess
import time

from tests.support.servers import start_server

from bench.arguments import ROOT, commands_of, run
from bench.loadgen import LoadError
from bench.results import Figures
from bench.rounds import add_round_flags, run_rounds
from bench.secured import secured

LINES = {
    "get": "get key",
    "put": "put key value",
    "member list": "member list",
    "endpoint health": "endpoint health",
    "del": "del other",
}


def measure(etcd: str, flags: str, suffix: str = "") -> Figures:
    figures = {}
    for name, line in LINES.items():
        command = shlex.split(f"{etcd}ctl {flags} {line}")
        started_s = time.perf_counter()
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        _, process.returncode, usage = os.wait4(process.pid, 0)
        if process.returncode:
            raise LoadError(f"{shlex.join(command)} failed")
        figures[f"{name}{suffix}: time, ms"] = (time.perf_counter() - started_s) * 1e3
        figures[f"{name}{suffix}: CPU, ms"] = (usage.ru_utime + usage.ru_stime) * 1e3
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.etcdctl", description=__doc__)
    parser.add_argument("servers", nargs="*", default=["stock 3.6", "pure"])
    add_round_flags(parser, 15)
    chosen = parser.parse_args()
    commands = commands_of(chosen.servers, parser)
    commands_of([f"{name}={command}ctl" for name, command in commands.items()], parser)
    (stock,) = commands_of(["stock 3.6"], parser).values()
    compileall.compile_dir(ROOT / "src", quiet=1)  # as pip does
    with (
        secured(with_rsa=True) as tls,
        start_server(stock, extra_flags=["--unsafe-no-fsync"]) as plain,
        start_server(
            stock, extra_flags=["--unsafe-no-fsync", *tls.server_flags], client_schemes=tls.schemes
        ) as secure,
    ):
        files = shlex.join(f"--{name}={path}" for name, path in tls.client_flags)

        def measure_both(etcd: str) -> Figures:
            figures = measure(etcd, f"--endpoints={plain.target}")
            return figures | measure(
                etcd, f"--endpoints=https://{secure.target} {files}", " with mTLS"
            )

        run_rounds(commands, chosen, lambda names: {n: measure_both(commands[n]) for n in names})


if __name__ == "__main__":
    run(main)
