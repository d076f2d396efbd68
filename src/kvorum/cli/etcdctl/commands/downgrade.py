"""`etcdctl downgrade validate`, `enable` and `cancel`."""

from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Context, command
from kvorum.cli.shared.exits import bad_args


@command("validate", "VERSION", "Check whether the cluster can be downgraded to VERSION (X.Y)")
def validate(call: Context) -> None:
    target = _target(call)

    async def body(session: Session) -> None:
        response = await session.client.maintenance.downgrade_validate(
            target, timeout_s=session.timeout_s
        )
        session.display.downgrade("validate", response)

    run(call, body)


@command(
    "enable",
    "VERSION",
    "Start a downgrade to VERSION (X.Y)",
    "Then restart the members with that version, one at a time.",
)
def enable(call: Context) -> None:
    target = _target(call)

    async def body(session: Session) -> None:
        response = await session.client.maintenance.downgrade_enable(
            target, timeout_s=session.timeout_s
        )
        session.display.downgrade("enable", response)

    run(call, body)


@command("cancel", "", "Cancel the downgrade in progress")
def cancel(call: Context) -> None:
    async def body(session: Session) -> None:
        response = await session.client.maintenance.downgrade_cancel(timeout_s=session.timeout_s)
        session.display.downgrade("cancel", response)

    run(call, body)


def _target(call: Context) -> str:
    if not call.args:
        raise bad_args("TARGET_VERSION not provided")
    if len(call.args) > 1:
        raise bad_args("too many arguments")
    if not call.args[0]:
        raise bad_args("target version not provided")
    return call.args[0]
