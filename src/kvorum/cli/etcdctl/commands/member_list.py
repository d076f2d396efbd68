"""`etcdctl member list`."""

from kvorum.cli.etcdctl.consistency import CONSISTENCIES, CONSISTENCY_TEXT, is_serializable
from kvorum.cli.etcdctl.display import Display
from kvorum.cli.etcdctl.steps import Call, Steps, learn_version
from kvorum.cli.etcdctl.unary import run_steps
from kvorum.cli.etcdctl.wire import MEMBER_LIST
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.pflag import STRING
from kvorum.cli.shared.settings import Settings, load_settings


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

    def steps(_settings: Settings, display: Display) -> Steps[None]:
        members = yield Call(MEMBER_LIST, fields)
        yield from learn_version(display, "table")
        display.member_list(members)

    run_steps(load_settings(call), steps)
