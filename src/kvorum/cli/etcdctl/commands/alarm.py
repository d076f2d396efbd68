"""`etcdctl alarm ...`."""

from kvorum.cli.etcdctl.unary import run_unary
from kvorum.cli.etcdctl.wire import ALARM_GET
from kvorum.cli.shared.cobra import Context, command
from kvorum.cli.shared.exits import bad_args
from kvorum.cli.shared.settings import load_settings
lazy from kvorum.cli.etcdctl.session import Session, run


@command("list", "", "List the active alarms")
def list_alarms(call: Context) -> None:
    if call.args:
        raise bad_args("alarm list command accepts no arguments")
    run_unary(load_settings(call), ALARM_GET, {}, lambda display, alarms: display.alarm(alarms))


@command("disarm", "", "Disarm all active alarms, such as NOSPACE")
def disarm(call: Context) -> None:
    if call.args:
        raise bad_args("alarm disarm command accepts no arguments")

    async def body(session: Session) -> None:
        session.display.alarm(await session.client.maintenance.disarm(timeout_s=session.timeout_s))

    run(call, body)
