"""The `etcd` command: the server, and its `gateway` and `grpc-proxy` subcommands."""

import gc
import sys
import warnings

from kvorum.cli import die_of_interrupts, require_utf8
lazy from kvorum.cli.etcd.main import main as run_member
lazy from kvorum.cli.etcd.proxy_commands import main as run_proxy
lazy from kvorum.cli.etcd.title import set_title

PROXY_COMMANDS = ("gateway", "grpc-proxy")


def main() -> None:
    if sys.platform != "linux":
        sys.exit(f"Error: etcd needs Linux, and cannot run on {sys.platform}")
    die_of_interrupts()
    require_utf8()
    gc.disable()  # GC during the lazy imports finds nothing and costs a tenth of startup
    warnings.showwarning = lambda *_, **__: None  # until the log is open
    set_title("etcd", sys.argv[1:])
    run = run_proxy if sys.argv[1:2] and sys.argv[1] in PROXY_COMMANDS else run_member
    gc.freeze()
    gc.enable()
    run()
