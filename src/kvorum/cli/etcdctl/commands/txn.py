"""`etcdctl txn`: a transaction read from standard input.

The input has three sections, each ended by an empty line: comparisons, success operations and
failure operations.
"""

from collections.abc import Callable
from io import BytesIO

from kvorum.cli.etcdctl.commands.delete import delete, delete_fields
from kvorum.cli.etcdctl.commands.get import get, range_fields
from kvorum.cli.etcdctl.commands.put import put, put_fields
from kvorum.cli.etcdctl.commands.txn_comparison import parse_comparison
from kvorum.cli.etcdctl.commands.typed_words import split_args
from kvorum.cli.etcdctl.request_input import RequestInput
from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Command, Context, command, flag, flag_set_of
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.helptext import usage_of
from kvorum.cli.shared.pflag import BOOL, FlagError, FlagSet
from kvorum.cli.shared.stdio import write_error, write_text
from kvorum.golang.quote import to_text
from kvorum.proto.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest

_OPERATIONS: dict[str, Command] = {"del": delete, "get": get, "put": put}
_EAGER_LINES = 1000
"""Later lines are parsed at the end of their section, so that an endless one fails in seconds."""


@command(
    "txn",
    "",
    "Run a transaction read from standard input",
    "The input has three sections, each ended by an empty line: comparisons (one per line), the "
    "operations to run on success, and the operations to run on failure.\n\nA comparison is "
    'TARGET("KEY") OP "VALUE" with the targets version (ver), create (c), mod (m), value (val), '
    "lease, and one of = != < >. An operation is a get, put or del command.",
)
@flag("interactive", BOOL, False, "prompt for each section", shorthand="i")
def txn(call: Context) -> None:
    if call.args:
        raise bad_args("txn command does not accept argument")

    async def body(session: Session) -> None:
        source = RequestInput(lambda: session.settings.max_request_bytes)
        request = _read_transaction(source, interactive=call.get_bool("interactive"))
        # No timeout, as in stock.
        response = await session.client.kv.commit(request, timeout_s=None)
        session.display.txn(response)

    run(call, body)


def _read_transaction(source: RequestInput, *, interactive: bool) -> TxnRequest:
    def ask(text: str) -> None:
        if interactive:
            write_text(f"{text}:\n")

    request = TxnRequest()
    ask("compares")
    request.compare.extend(_read_section(source, parse_comparison))
    ask("success requests (get, put, del)")
    request.success.extend(_read_section(source, _parse_operation))
    ask("failure requests (get, put, del)")
    request.failure.extend(_read_section(source, _parse_operation))
    return request


def _read_section[ItemT](source: RequestInput, parse: Callable[[bytes], ItemT]) -> list[ItemT]:
    """Read lines up to an empty one."""
    items: list[ItemT] = []
    deferred = BytesIO()
    while (line := source.readline()).endswith(b"\n") and line.strip():
        if len(items) < _EAGER_LINES:
            items.append(parse(line.strip()))
        else:
            deferred.write(line)
    deferred.seek(0)
    items += (parse(later.strip()) for later in deferred)
    if not line.endswith(b"\n"):
        raise CommandError(Exit.INVALID_INPUT, "EOF")
    return items


def _parse_operation(line: bytes) -> RequestOp:
    words = split_args(line)
    if len(words) < 2:
        # Stock says "compare" here although the line is an operation.
        raise CommandError(Exit.INVALID_INPUT, f"invalid txn compare request: {to_text(line)}")
    name = _operation_name(words[0])
    if name is None:
        raise _invalid(line)
    flag_set = flag_set_of(_OPERATIONS[name], inherited=[])
    try:
        flag_set.parse(words[1:])
    except FlagError:
        write_error(_usage(name))
        raise _invalid(line) from None
    if flag_set.values["help"]:
        write_error(_usage(name))
        raise _invalid(line)
    return _operation(name, flag_set)


def _operation(name: str, flag_set: FlagSet) -> RequestOp:
    words, flags = flag_set.arguments, flag_set.values
    match name:
        case "put":
            return RequestOp(request_put=PutRequest(**put_fields(words, flags)))
        case "get":
            return RequestOp(request_range=RangeRequest(**range_fields(words, flags)))
    return RequestOp(request_delete_range=DeleteRangeRequest(**delete_fields(words, flags)))


def _operation_name(word: str) -> str | None:
    """Return the operation that `word` names, exactly or as a unique prefix."""
    names = [word] if word in _OPERATIONS else [n for n in _OPERATIONS if n.startswith(word)]
    return names[0] if len(names) == 1 else None


def _invalid(line: bytes) -> CommandError:
    return CommandError(Exit.INVALID_INPUT, f"invalid txn request: {to_text(line)}")


def _usage(name: str) -> str:
    return usage_of(_OPERATIONS[name], name)
