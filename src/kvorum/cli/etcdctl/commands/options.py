"""`etcdctl options`."""

from kvorum.cli.shared.cobra import Context, command
from kvorum.cli.shared.helptext import global_options
from kvorum.cli.shared.stdio import write_text


@command("options", "", "Show the global flags")
def options(call: Context) -> None:
    write_text(global_options(call.root))
