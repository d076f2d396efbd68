"""`etcdctl options`."""

from __future__ import annotations

from kvorum.cli.shared.cobra import Call, command
from kvorum.cli.shared.helptext import global_options
from kvorum.cli.shared.stdio import write_text


@command("options", "", "Show the global flags")
def options(call: Call) -> None:
    write_text(global_options(call.root))
