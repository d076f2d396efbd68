"""`etcdctl auth enable`, `disable` and `status`."""

from contextlib import suppress

from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Context, command
from kvorum.cli.shared.exits import bad_args
from kvorum.cli.shared.stdio import write_text
from kvorum.errors import RoleExistsError, RootRoleNotGrantedError

ROOT = "root"
"""The name of the superuser and of its role."""


@command(
    "enable",
    "",
    "Enable authentication",
    "The user `root` must exist. It is granted the role `root` if it does not have it yet.",
)
def enable(call: Context) -> None:
    _reject_args(call, "enable")

    async def body(session: Session) -> None:
        auth, timeout_s = session.client.auth, session.timeout_s
        try:
            await auth.enable(timeout_s=timeout_s)
        except RootRoleNotGrantedError:
            with suppress(RoleExistsError):
                await auth.role_add(ROOT, timeout_s=timeout_s)
            await auth.user_grant_role(ROOT, ROOT, timeout_s=timeout_s)
            await auth.enable(timeout_s=timeout_s)
        write_text("Authentication Enabled\n")

    run(call, body)


@command("disable", "", "Disable authentication; users and roles are kept")
def disable(call: Context) -> None:
    _reject_args(call, "disable")

    async def body(session: Session) -> None:
        await session.client.auth.disable(timeout_s=session.timeout_s)
        write_text("Authentication Disabled\n")

    run(call, body)


@command("status", "", "Show whether authentication is enabled")
def status(call: Context) -> None:
    _reject_args(call, "status")

    async def body(session: Session) -> None:
        response = await session.client.auth.status(timeout_s=session.timeout_s)
        session.display.auth_status(response)

    run(call, body)


def _reject_args(call: Context, action: str) -> None:
    if call.args:
        raise bad_args(f"auth {action} command does not accept any arguments")
