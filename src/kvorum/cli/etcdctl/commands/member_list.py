"""`etcdctl member list`."""

from kvorum.cli.etcdctl.consistency import CONSISTENCIES, CONSISTENCY_TEXT, is_serializable
from kvorum.cli.etcdctl.unary import run_unary
from kvorum.cli.etcdctl.wire import MEMBER_LIST
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.pflag import STRING
from kvorum.cli.shared.settings import load_settings


@command(
    "list",
    "",
    "List the members of the cluster",
    "With --write-out=simple each line has: ID, status, name, peer URLs, client URLs, whether the "
    "member is a learner.",
)
@flag("consistency", STRING, "l", CONSISTENCY_TEXT, choices=CONSISTENCIES)
def member_list(call: Context) -> None:
    fields = {"linearizable": not is_serializable(call.get_str("consistency"))}
    settings = load_settings(call)
    run_unary(settings, MEMBER_LIST, fields, lambda display, members: display.member_list(members))
