"""`etcdctl make-mirror`: copy keys to another cluster and replicate changes until Ctrl-C.

The changes of one revision become one transaction at the destination. The number of keys written is
printed every 30 s.
"""

import asyncio
from typing import Final

from kvorum.cli.etcdctl.session import Session, log_in, make_client, run_with
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.connection import resolve_password
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.pflag import BOOL, INT64, PATH, STRING, UINT64
from kvorum.cli.shared.settings import Settings, load_settings
from kvorum.cli.shared.stdio import write_text
from kvorum.client import Client, Mirror, describe, op_delete, op_put
from kvorum.errors import WireError
from kvorum.golang.quote import to_bytes
from kvorum.proto.kv_pb2 import Event
from kvorum.proto.rpc_pb2 import RequestOp, WatchResponse

REPORT_S: Final = 30.0
OPERATIONS: Final = 128
"""The server's default `--max-txn-ops`."""


_DESTINATION_FLAGS: Final = frozenset(
    f"dest-{name}" for name in ("cacert", "cert", "insecure-transport", "key", "password", "user")
)
"""These also read variables (`ETCDCTL_DEST_PASSWORD`), since command lines are public."""


@command(
    "make-mirror",
    "[options] DESTINATION",
    "Mirror keys to another cluster, and keep replicating changes",
)
@flag("prefix", STRING, "", "mirror only the keys with this prefix")
@flag(
    "rev",
    INT64,
    0,
    "skip the initial copy and replicate from this revision, to resume a mirror",
)
@flag(
    "max-txn-ops",
    UINT64,
    OPERATIONS,
    "maximum operations per destination transaction (0 is unlimited)",
)
@flag("dest-prefix", STRING, "", "prefix that replaces --prefix in the destination")
@flag("no-dest-prefix", BOOL, False, "strip --prefix from the keys in the destination")
@flag("dest-cert", PATH, "", "TLS client certificate for the destination")
@flag("dest-key", PATH, "", "private key for --dest-cert")
@flag("dest-cacert", PATH, "", "CA bundle for verifying the destination")
@flag(
    "dest-insecure-transport", BOOL, True, "connect to the destination without TLS  [default: on]"
)
@flag(
    "dest-user",
    STRING,
    "",
    "username[:password] for the destination; prompts if the password is omitted",
)
@flag("dest-password", STRING, "", "password for --dest-user")
def make_mirror(call: Context) -> None:
    if len(call.args) != 1:
        raise bad_args("make-mirror takes one destination argument")
    prefix, their_prefix = to_bytes(call.get_str("prefix")), to_bytes(call.get_str("dest-prefix"))
    if call.get_bool("no-dest-prefix") and their_prefix:
        raise bad_args(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one"
        )
    keeps_prefix = not their_prefix and not call.get_bool("no-dest-prefix")
    settings = load_settings(call, own_flags=_DESTINATION_FLAGS)
    dest_settings = resolve_password(_destination(call, settings), "Destination Password: ")

    async def body(session: Session) -> None:
        async with make_client(dest_settings, dest_settings.endpoints) as destination:
            await log_in(destination)
            copying = _Copying(
                destination,
                prefix,
                prefix if keeps_prefix else their_prefix,
                call.get_int("max-txn-ops"),
            )
            reporter = asyncio.ensure_future(copying.report_progress())
            try:
                await copying.run(Mirror(session.client, prefix), call.get_int("rev"))
            except WireError as error:
                raise CommandError(Exit.ERROR, describe(error)) from error
            finally:
                reporter.cancel()

    run_with(settings, body)


def _destination(call: Context, settings: Settings) -> Settings:
    """Return the settings for the destination cluster, which has its own credentials."""
    return settings.replace(
        endpoints=(call.args[0],),
        cert=call.get_str("dest-cert"),
        key=call.get_str("dest-key"),
        cacert=call.get_str("dest-cacert"),
        insecure_transport=call.get_bool("dest-insecure-transport"),
        user=call.get_str("dest-user"),
        password=call.get_str("dest-password"),
        auth_jwt_token="",
        insecure_skip_tls_verify=False,  # that flag applies only to the source
    )


class _Copying:
    def __init__(
        self, destination: Client, prefix: bytes, their_prefix: bytes, operations_max: int
    ) -> None:
        self._destination = destination
        self._prefix = prefix
        self._their_prefix = their_prefix
        self._operations_max = operations_max
        self._written = 0

    async def report_progress(self) -> None:
        while True:
            await asyncio.sleep(REPORT_S)
            write_text(f"{self._written}\n")

    async def run(self, mirror: Mirror, first_revision: int) -> None:
        """Copy the keys, unless `first_revision` is above 1, and then replicate changes."""
        if first_revision > 1:
            mirror.revision = first_revision - 1
        else:
            await self._copy(mirror)
        async with mirror.changes() as watcher:
            async for response in watcher:
                await self._apply(response)

    async def _copy(self, mirror: Mirror) -> None:
        async for kvs in mirror.pages():
            for kv in kvs:
                await self._destination.kv.put(self._key(kv.key), kv.value, timeout_s=None)
                self._written += 1

    async def _apply(self, response: WatchResponse) -> None:
        """Apply the events in order, with one transaction per revision."""
        operations: list[RequestOp] = []
        revision = 0
        for event in response.events:
            if operations and event.kv.mod_revision != revision:
                await self._commit(operations)
                operations = []
            revision = event.kv.mod_revision
            if operations and len(operations) == self._operations_max:
                await self._commit(operations)
                operations = []
            key = self._key(event.kv.key)
            if event.type == Event.DELETE:
                operations.append(op_delete(key))
            else:
                operations.append(op_put(key, event.kv.value))
        if operations:
            await self._commit(operations)

    async def _commit(self, operations: list[RequestOp]) -> None:
        await self._destination.kv.txn().then(*operations).commit(timeout_s=None)
        self._written += len(operations)

    def _key(self, key: bytes) -> bytes:
        return self._their_prefix + key[len(self._prefix) :]
