"""`etcdctl put`."""

from collections.abc import Mapping, Sequence
lazy from typing import Any

from kvorum.cli.etcdctl.request_input import RequestInput
from kvorum.cli.etcdctl.unary import run_unary
from kvorum.cli.etcdctl.wire import PUT
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import bad_args
from kvorum.cli.shared.pflag import BOOL, STRING
from kvorum.cli.shared.settings import Settings, load_settings
from kvorum.golang.quote import to_bytes
from kvorum.golang.values import GoParseError, parse_int

_ARGUMENTS = "put command needs 1 argument and input from stdin or 2 arguments"


@command(
    "put",
    "KEY [VALUE]",
    "Set a key to a value",
    "Without VALUE the value is read from standard input.\n\n"
    "A value that begins with '-' would be taken for a flag: write '--' before it, as in "
    "`put KEY -- -VALUE`.",
)
@flag("lease", STRING, "0", "lease ID (hexadecimal) to attach the key to")
@flag("prev-kv", BOOL, False, "print the previous key-value pair")
@flag("ignore-value", BOOL, False, "keep the key's current value")
@flag("ignore-lease", BOOL, False, "keep the key's current lease")
def put(call: Context) -> None:
    loaded: Settings | None = None

    def settings() -> Settings:
        """Load them late: stock reports wrong arguments before any warning about variables."""
        nonlocal loaded
        loaded = loaded or load_settings(call)
        return loaded

    source = RequestInput(lambda: settings().max_request_bytes)
    fields = put_fields(call.args, call.flag_set.values, source)
    run_unary(settings(), PUT, fields, lambda display, response: display.put(response))


def put_fields(
    words: Sequence[str], flags: Mapping[str, Any], source: RequestInput | None = None
) -> dict[str, Any]:
    """Return the PutRequest fields for the arguments and flags of `put`.

    Raises:
        CommandError: They are invalid.
    """
    if not words:
        raise bad_args(_ARGUMENTS)
    if flags["ignore-value"] and len(words) > 1:
        raise bad_args("put command needs only 1 argument when 'ignore-value' is set")
    value = b"" if flags["ignore-value"] else _value(words, source)
    try:
        lease = parse_int(flags["lease"], base=16)
    except GoParseError as error:
        raise bad_args(f"bad lease ID ({error}), expecting ID in Hex") from None
    return {
        "key": to_bytes(words[0]),
        "value": value,
        "lease": lease,
        "prev_kv": flags["prev-kv"],
        "ignore_value": flags["ignore-value"],
        "ignore_lease": flags["ignore-lease"],
    }


def _value(words: Sequence[str], source: RequestInput | None) -> bytes:
    """Return the VALUE argument, or else standard input. `source` is None inside a `txn`."""
    if len(words) > 1:
        return to_bytes(words[1])
    value = source.read() if source else b""
    if not value:
        raise bad_args(_ARGUMENTS)
    return value
