"""The `etcd` command: the server, and its `gateway` and `grpc-proxy` subcommands."""

import gc
import sys
import warnings

from kvorum.cli import die_of_interrupts, ignore_locale

PROXY_COMMANDS = ("gateway", "grpc-proxy")


def main() -> None:
    """Run the `etcd` console script."""
    if sys.platform != "linux":
        sys.exit(f"Error: etcd needs Linux, and cannot run on {sys.platform}")
    die_of_interrupts()
    ignore_locale()
    gc.disable()  # GC during imports finds nothing and costs a tenth of startup
    warnings.showwarning = lambda *_, **__: None  # until the log is open
    from kvorum.cli.etcd.title import set_title  # noqa: PLC0415 - see above

    set_title("etcd", sys.argv[1:])
    if sys.argv[1:2] and sys.argv[1] in PROXY_COMMANDS:
        from kvorum.cli.etcd.proxy_commands import main as run  # noqa: PLC0415 - see above
    else:
        from kvorum.cli.etcd.main import main as run  # noqa: PLC0415

    gc.freeze()
    gc.enable()
    run()
