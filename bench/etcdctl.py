"""Run time of etcdctl, against one stock 3.6 member, without TLS and with mTLS (RSA, as kubeadm).

    python -m bench.etcdctl [NAME[=COMMAND]...]

The servers are those of `bench.production`. Each stands for the `etcdctl` beside its `etcd`, and
Kvorum also for its `kvorum --help`. Ratios refer to the first server that has the command.
"""

import argparse
import compileall
import os
import shlex
import subprocess
import time

from tests.support.servers import start_server

from bench.arguments import ROOT, commands_of, run
from bench.facts import release_of
from bench.loadgen import LoadError
from bench.results import Figures
from bench.rounds import add_round_flags, run_rounds
from bench.secured import secured

LINES = {
    "get": "get key",
    "get -w json": "get key -w json",
    "put": "put key value",
    "endpoint health": "endpoint health",
    "endpoint status": "endpoint status",
    "member list -w table": "member list -w table",
    "alarm list": "alarm list",
}


def timed(name: str, line: str) -> Figures:
    started_s = time.perf_counter()
    output = dict.fromkeys(("stdout", "stderr"), subprocess.DEVNULL)
    env = os.environ | {"PYTHONDONTWRITEBYTECODE": ""}  # as installed
    process = subprocess.Popen(shlex.split(line), env=env, **output)
    _, process.returncode, usage = os.wait4(process.pid, 0)
    if process.returncode:
        raise LoadError(f"{line} failed")
    return {
        f"{name}: time, ms": (time.perf_counter() - started_s) * 1e3,
        f"{name}: CPU, ms": (usage.ru_utime + usage.ru_stime) * 1e3,
    }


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

        is_kvorum = {name: release_of(etcd).startswith("Kvorum") for name, etcd in commands.items()}

        def measure(server: str) -> Figures:
            etcd, figures = commands[server], {}
            for name, line in LINES.items():
                figures |= timed(name, f"{etcd}ctl --endpoints={plain.target} {line}")
            flags = f"--endpoints=https://{secure.target} {files}"
            figures |= timed("get with mTLS", f"{etcd}ctl {flags} get key")
            if is_kvorum[server]:
                figures |= timed("kvorum --help", f"{etcd.removesuffix('etcd')}kvorum --help")
            return figures

        run_rounds(commands, chosen, lambda names: {name: measure(name) for name in names})


if __name__ == "__main__":
    run(main)
