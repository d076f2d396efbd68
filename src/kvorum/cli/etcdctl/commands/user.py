"""`etcdctl user ...`."""

from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import bad_args
from kvorum.cli.shared.passwords import prompt_new_password
from kvorum.cli.shared.pflag import BOOL, STRING
from kvorum.cli.shared.stdio import stdin, write_error, write_text
from kvorum.golang.quote import to_text

_INTERACTIVE = "prompt for the password; if false, read it from standard input  [default: on]"


@command(
    "add",
    "NAME[:PASSWORD]",
    "Add a user",
    "If no password is given, etcdctl prompts for it. A password on the command line is visible "
    "to other users of the machine.",
)
@flag("interactive", BOOL, True, _INTERACTIVE)
@flag("new-user-password", STRING, "", "password of the new user; NAME may then contain a colon")
@flag("no-password", BOOL, False, "create a user who authenticates only by TLS certificate CN")
def add(call: Context) -> None:
    if len(call.args) != 1:
        raise bad_args("user add command requires user name as its argument")
    name, password = _new_user(call)

    async def body(session: Session) -> None:
        response = await session.client.auth.user_add(name, password, timeout_s=session.timeout_s)
        session.display.changed(f"User {name} created", response)

    run(call, body)


def _new_user(call: Context) -> tuple[str, str | None]:
    """Return the new user's name and password (None with --no-password)."""
    word = call.args[0]
    if call.get_bool("no-password"):
        return word, None
    if given := call.get_str("new-user-password"):
        return word, given
    name, colon, password = word.partition(":")
    if not colon:
        return word, _new_password(call, "; for a user without one, use --no-password")
    if not name:
        raise bad_args("empty user name is not allowed")
    return name, password


def _new_password(call: Context, hint: str = "") -> str:
    if call.get_bool("interactive"):
        return prompt_new_password(call.args[0])
    line = stdin().readline()
    if not line:  # stock would set an empty password, although none was given
        raise bad_args(f"empty password{hint}")
    if not (password := to_text(line).strip()):
        write_error(f"Warning: the password is empty, so anyone can log in as this user{hint}\n")
    return password


@command("delete", "NAME", "Delete a user")
def delete(call: Context) -> None:
    name = _name(call, "delete")

    async def body(session: Session) -> None:
        response = await session.client.auth.user_delete(name, timeout_s=session.timeout_s)
        session.display.changed(f"User {name} deleted", response)

    run(call, body)


@command("get", "NAME", "Show the roles of a user")
@flag("detail", BOOL, False, "also show the permissions of each role")
def get(call: Context) -> None:
    name = _name(call, "get")

    async def body(session: Session) -> None:
        auth, timeout_s = session.client.auth, session.timeout_s
        response = await auth.user_get(name, timeout_s=timeout_s)
        if not call.get_bool("detail"):
            session.display.user_get(name, response)
            return
        write_text(f"User: {name}\n")
        for role in response.roles:
            write_text("\n")
            session.display.role_get(role, await auth.role_get(role, timeout_s=timeout_s))

    run(call, body)


@command("list", "", "List all users")
def list_users(call: Context) -> None:
    if call.args:
        raise bad_args("user list command requires no arguments")

    async def body(session: Session) -> None:
        session.display.user_list(await session.client.auth.user_list(timeout_s=session.timeout_s))

    run(call, body)


@command("passwd", "NAME", "Change the password of a user")
@flag("interactive", BOOL, True, _INTERACTIVE)
def passwd(call: Context) -> None:
    name = _name(call, "passwd")
    password = _new_password(call)

    async def body(session: Session) -> None:
        response = await session.client.auth.user_change_password(
            name, password, timeout_s=session.timeout_s
        )
        session.display.changed("Password updated", response)

    run(call, body)


@command("grant-role", "NAME ROLE", "Grant a role to a user")
def grant_role(call: Context) -> None:
    if len(call.args) != 2:
        raise bad_args("user grant command requires user name and role name as its argument")
    name, role = call.args

    async def body(session: Session) -> None:
        response = await session.client.auth.user_grant_role(
            name, role, timeout_s=session.timeout_s
        )
        session.display.changed(f"Role {role} is granted to user {name}", response)

    run(call, body)


@command("revoke-role", "NAME ROLE", "Revoke a role from a user")
def revoke_role(call: Context) -> None:
    if len(call.args) != 2:
        raise bad_args("user revoke-role requires user name and role name as its argument")
    name, role = call.args

    async def body(session: Session) -> None:
        response = await session.client.auth.user_revoke_role(
            name, role, timeout_s=session.timeout_s
        )
        session.display.changed(f"Role {role} is revoked from user {name}", response)

    run(call, body)


def _name(call: Context, action: str) -> str:
    if len(call.args) != 1:
        raise bad_args(f"user {action} command requires user name as its argument")
    return call.args[0]
