"""`etcdctl del`."""

import sys
from collections.abc import Mapping, Sequence
from time import sleep
lazy from typing import Any

from kvorum.cli.etcdctl.commands.key_range import key_range
from kvorum.cli.etcdctl.unary import run_unary
from kvorum.cli.etcdctl.wire import DELETE_RANGE
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import bad_args
from kvorum.cli.shared.pflag import BOOL
from kvorum.cli.shared.settings import load_settings
from kvorum.cli.shared.stdio import write_error
from kvorum.golang.quote import quote

KEY_WORDS_MAX = 2
PAUSE_S = 2


@command(
    "del",
    "KEY [RANGE_END]",
    "Delete a key, or the keys in [KEY, RANGE_END)",
)
@flag("from-key", BOOL, False, "delete all keys greater than or equal to KEY")
@flag("prefix", BOOL, False, "delete all keys with the prefix KEY")
@flag("prev-kv", BOOL, False, "print the deleted key-value pairs")
@flag("range", BOOL, False, "delete a range without the warning and pause on a terminal")
def delete(call: Context) -> None:
    fields = delete_fields(call.args, call.flag_set.values)
    if len(call.args) == KEY_WORDS_MAX and not call.get_bool("range"):
        _warn(call.args)
    settings = load_settings(call)
    run_unary(settings, DELETE_RANGE, fields, lambda display, response: display.delete(response))


def _warn(words: Sequence[str]) -> None:
    """On a terminal, warn and pause: the second argument is a range end, not a second key."""
    if sys.stderr is None or not sys.stderr.isatty():
        return
    write_error(
        f"Warning: Keys between {quote(words[0])} and {quote(words[1])} will be deleted in "
        f"{PAUSE_S} seconds. Press Ctrl-C to abort, or use --range to skip this pause.\n"
    )
    sleep(PAUSE_S)


def delete_fields(words: Sequence[str], flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return the DeleteRangeRequest fields for the arguments and flags of `del`.

    Raises:
        CommandError: They are invalid.
    """
    if not 1 <= len(words) <= KEY_WORDS_MAX:
        raise bad_args(
            "del command needs one argument as key and an optional argument as range_end"
        )
    prefix, from_key = flags["prefix"], flags["from-key"]
    if prefix and from_key:
        raise bad_args("`--prefix` and `--from-key` cannot be set at the same time, choose one")
    key, range_end = key_range(words, prefix=prefix, from_key=from_key)
    return {"key": key, "range_end": range_end, "prev_kv": flags["prev-kv"]}
