"""`etcdctl get`."""

from collections.abc import Mapping, Sequence
lazy from contextlib import aclosing
lazy from typing import Any

from kvorum.cli.etcdctl.commands.key_range import key_range
from kvorum.cli.etcdctl.consistency import CONSISTENCIES, CONSISTENCY_TEXT, is_serializable
from kvorum.cli.etcdctl.unary import run_unary
from kvorum.cli.etcdctl.wire import RANGE
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.pflag import BOOL, INT64, STRING
from kvorum.cli.shared.settings import load_settings
lazy from kvorum.cli.etcdctl.display import Display
lazy from kvorum.cli.etcdctl.session import Session, run
lazy from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse

# Source: etcd's rpc.proto, SortOrder and SortTarget of RangeRequest.
_ORDERS = {"": 0, "ASCEND": 1, "DESCEND": 2}
_TARGETS = {"": 0, "KEY": 0, "VERSION": 1, "CREATE": 2, "MODIFY": 3, "VALUE": 4}


@command(
    "get",
    "KEY [RANGE_END]",
    "Get a key, or the keys in [KEY, RANGE_END)",
)
@flag("consistency", STRING, "l", CONSISTENCY_TEXT, choices=CONSISTENCIES)
@flag("count-only", BOOL, False, "print the number of keys (with --write-out=fields)")
@flag("from-key", BOOL, False, "get all keys greater than or equal to KEY")
@flag("keys-only", BOOL, False, "get only the keys, without values")
@flag("limit", INT64, 0, "maximum number of keys to return")
@flag("max-create-rev", INT64, 0, "maximum create revision")
@flag("max-mod-rev", INT64, 0, "maximum modification revision")
@flag("min-create-rev", INT64, 0, "minimum create revision")
@flag("min-mod-rev", INT64, 0, "minimum modification revision")
@flag("order", STRING, "", "sort order: ASCEND or DESCEND")
@flag("prefix", BOOL, False, "get all keys with the prefix KEY")
@flag("print-value-only", BOOL, False, "print only the values (with --write-out=simple)")
@flag("rev", INT64, 0, "read at this revision")
@flag("stream", BOOL, False, "stream the keys in chunks (requires etcd 3.7 or later)")
@flag("sort-by", STRING, "", "sort target: CREATE, KEY, MODIFY, VALUE or VERSION")
def get(call: Context) -> None:
    fields = range_fields(call.args, call.flag_set.values)

    def show(display: Display, response: RangeResponse) -> None:
        if call.get_bool("count-only") and display.name != "fields":
            raise bad_args("--count-only is only for `--write-out=fields`")
        value_only = call.get_bool("print-value-only")
        if value_only and display.name != "simple":
            raise bad_args("print-value-only is only for `--write-out=simple`")
        display.get(response, value_only=value_only)

    async def stream(session: Session) -> None:
        show(session.display, await _streamed(session, fields))

    if call.get_bool("stream"):
        run(call, stream)
    else:
        run_unary(load_settings(call), RANGE, fields, show)


async def _streamed(session: Session, fields: Mapping[str, Any]) -> RangeResponse:
    """Merge the chunks of a RangeStream, which avoids the message size limit."""
    whole = RangeResponse()
    chunks = session.client.kv.range_stream(RangeRequest(**fields), timeout_s=session.timeout_s)
    async with aclosing(chunks):
        async for chunk in chunks:
            whole.MergeFrom(chunk)
    return whole


def range_fields(words: Sequence[str], flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return the RangeRequest fields for the arguments and flags of `get`.

    Raises:
        CommandError: They are invalid.
    """
    if not words:
        raise bad_args(
            "get command needs one argument as key and an optional argument as range_end"
        )
    prefix, from_key = flags["prefix"], flags["from-key"]
    if prefix and from_key:
        raise bad_args("`--prefix` and `--from-key` cannot be set at the same time, choose one")
    if flags["keys-only"] and flags["count-only"]:
        raise bad_args(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one"
        )
    serializable = is_serializable(flags["consistency"])
    key, range_end = key_range(words, prefix=prefix, from_key=from_key)
    order = _ORDERS.get(flags["order"].upper())
    if order is None:
        raise CommandError(Exit.BAD_FEATURE, f"bad sort order {flags['order']}")
    target = _TARGETS.get(flags["sort-by"].upper())
    if target is None:
        raise CommandError(Exit.BAD_FEATURE, f"bad sort target {flags['sort-by']}")
    min_create, max_create = _revisions(flags, "create", "Create")
    min_mod, max_mod = _revisions(flags, "mod", "Mod")
    return {
        "key": key,
        "range_end": range_end,
        "limit": flags["limit"],
        "revision": max(flags["rev"], 0),
        "sort_order": order,
        "sort_target": target,
        "serializable": serializable,
        "keys_only": flags["keys-only"],
        "count_only": flags["count-only"],
        "min_create_revision": min_create,
        "max_create_revision": max_create,
        "min_mod_revision": min_mod,
        "max_mod_revision": max_mod,
    }


def _revisions(flags: Mapping[str, Any], name: str, shown: str) -> tuple[int, int]:
    """Return `--min-NAME-rev` and `--max-NAME-rev`. A value of 0 or less means no bound."""
    lowest, highest = (max(flags[f"{end}-{name}-rev"], 0) for end in ("min", "max"))
    if highest and lowest > highest:
        raise CommandError(
            Exit.BAD_FEATURE, f"getMin{shown}Rev(={lowest}) > getMax{shown}Rev(={highest})"
        )
    return lowest, highest
