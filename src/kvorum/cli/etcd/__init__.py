"""The `etcd` command: one server process; with a word first, one that stands before servers."""

import gc
import sys
import warnings

BETWEENS = ("gateway", "grpc-proxy")


def main() -> None:
    """The console script `etcd`."""
    gc.disable()  # nothing of what is imported is garbage: looking for it takes a tenth of a start
    warnings.showwarning = lambda *_, **__: None  # until there is a log for them
    from kvorum.cli.etcd.title import set_title  # noqa: PLC0415 - see above

    set_title("etcd", sys.argv[1:])
    if sys.argv[1:2] and sys.argv[1] in BETWEENS:
        from kvorum.cli.etcd.proxy_commands import main as run  # noqa: PLC0415 - see above
    else:
        from kvorum.cli.etcd.main import main as run  # noqa: PLC0415

    gc.freeze()
    gc.enable()
    run()
