"""`kvorum console`: serve the web UI until interrupted."""

import os
from contextlib import aclosing
from importlib.util import find_spec

from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.root import ROOT
from kvorum.cli.kvorum.runner import Operation, connection_flags, run_operation
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.interrupts import interrupt_event
from kvorum.cli.shared.pflag import BOOL, PATH, STRING
from kvorum.console.observer import Observer
from kvorum.errors import ConfigError, WireError
from kvorum.ops.backup.stores.errors import install_hint
from kvorum.ops.backup.stores.store import open_store
from kvorum.ops.keys.browse import Browser
from kvorum.ops.status.connection_errors import is_outage, reason_of
lazy from kvorum.console.api.call import Console
lazy from kvorum.console.server import plan_listener, serve
lazy from kvorum.tls.pem import read_chain

LISTEN = "127.0.0.1:2391"


@ROOT.command(
    "console",
    "",
    """\
It prints a URL with a new token, and serves until Ctrl-C. Whoever has that URL acts with the
credentials given here. An address other than loopback needs --listen-cert and --listen-key.

  kvorum console --endpoints=10.0.0.1:2379
  kvorum console --allow-writes --store=/var/backups/etcd
""",
    args_count=0,
)
@flag("listen", STRING, LISTEN, f"the address to serve on; port 0: any  [default: {LISTEN}]")
@flag("listen-cert", PATH, "", "serve HTTPS with this certificate")
@flag("listen-key", PATH, "", "the private key of --listen-cert")
@flag("allow-writes", BOOL, False, "allow creating, editing, restoring and deleting keys")
@flag("store", STRING, "", "the backup store to show: a directory or a URL")
@connection_flags
def console(call: Context) -> None:
    with offline():
        if not all(map(find_spec, ("pygments", "starlette", "uvicorn"))):
            raise ConfigError(f"kvorum console: {install_hint('console')}")
    run_operation(call, _console)


def _pin_connection_flags(operation: Operation) -> None:
    """Keep the page's commands right in a shell with another directory and other variables."""
    flag_set = operation.call.flag_set
    if "endpoints" not in flag_set.changed:
        flag_set.set("endpoints", ",".join(operation.client.endpoints))
    for name in flag_set.changed & {"cacert", "cert", "key"}:
        if path := operation.call.get_str(name):
            flag_set.set(name, os.path.abspath(path))


async def _console(operation: Operation) -> None:
    call, tls, user = operation.call, operation.tls, operation.user
    listener = plan_listener(*map(call.get_str, ("listen", "listen-cert", "listen-key")))
    if not user and tls and tls.cert_file:
        user = read_chain(tls.cert_file, any_label=True)[0].common_name
    _pin_connection_flags(operation)
    shown = Console(
        client=operation.client,
        browser=Browser(operation.client),
        tls=tls,
        user=user,
        allow_writes=call.get_bool("allow-writes"),
        store=open_store(call.get_str("store")) if call.get_str("store") else None,
        commands=operation.commands().pinned(),
        observer=Observer(operation.client, tls),
    )
    # Wrong endpoints and credentials fail here, and not in the browser. It needs no quorum.
    try:
        await operation.client.cluster.member_list(linearizable=False)
    except WireError as error:
        if shown.store is None or not is_outage(error):
            raise
        operation.report_progress(
            f"warning: no answer from {', '.join(operation.client.endpoints)}: {reason_of(error)}. "
            "Until there is one, only the backups are shown."
        )

    def on_ready(url: str) -> None:
        mode = "writes allowed" if shown.allow_writes else "read-only"
        operation.result({"url": url}, f"Kvorum console ({mode}): {url}")

    async with interrupt_event() as stopping, aclosing(shown.observer):
        await serve(shown, listener, stopping, on_ready)
