"""`etcdctl member ...`."""

from collections.abc import Sequence

from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.output_version import V3_6, is_since
from kvorum.cli.shared.pflag import BOOL, STRING
from kvorum.cluster.urls import check_urls
from kvorum.errors import ConfigError
from kvorum.golang.values import GoParseError, parse_uint


@command(
    "add",
    "NAME",
    "Add a member to the cluster",
    "Run this before starting the member. With --write-out=simple, prints the environment "
    "variables to start it with.",
)
@flag("peer-urls", STRING, "", "comma-separated peer URLs of the new member")
@flag("learner", BOOL, False, "add the member as a learner, which does not vote until promoted")
def member_add(call: Context) -> None:
    if not call.args:
        raise bad_args("member name not provided")
    if len(call.args) > 1:
        raise bad_args(_too_many(call.args))
    name, given = call.args[0], call.get_str("peer-urls")
    if not given:
        raise bad_args("member peer urls not provided")

    async def body(session: Session) -> None:
        response = await session.client.cluster.member_add(
            _checked(given), learner=call.get_bool("learner"), timeout_s=session.timeout_s
        )
        if response.member.isLearner:
            await session.learn_version("simple")
        as_learner = response.member.isLearner and is_since(V3_6, session.display.version)
        session.display.member_add(name, given, response, as_learner=as_learner)

    run(call, body)


@command("remove", "ID", "Remove a member from the cluster")
def member_remove(call: Context) -> None:
    member_id = _member_id(call)

    async def body(session: Session) -> None:
        response = await session.client.cluster.member_remove(
            member_id, timeout_s=session.timeout_s
        )
        session.display.member_remove(member_id, response)

    run(call, body)


@command("update", "ID", "Update the peer URLs of a member")
@flag("peer-urls", STRING, "", "comma-separated new peer URLs")
def member_update(call: Context) -> None:
    member_id = _member_id(call)
    given = call.get_str("peer-urls")
    if not given:
        raise bad_args("member peer urls not provided")

    async def body(session: Session) -> None:
        response = await session.client.cluster.member_update(
            member_id, _checked(given), timeout_s=session.timeout_s
        )
        session.display.member_update(member_id, response)

    run(call, body)


@command("promote", "ID", "Promote a learner to a voting member")
def member_promote(call: Context) -> None:
    member_id = _member_id(call)

    async def body(session: Session) -> None:
        response = await session.client.cluster.member_promote(
            member_id, timeout_s=session.timeout_s
        )
        session.display.member_promote(member_id, response)

    run(call, body)


def _member_id(call: Context) -> int:
    if len(call.args) != 1:
        raise bad_args("member ID is not provided")
    try:
        return parse_uint(call.args[0], base=16)
    except GoParseError as error:
        raise bad_args(f"bad member ID arg ({error}), expecting ID in Hex") from None


def _too_many(words: Sequence[str]) -> str:
    # Like stock, suggest --peer-urls if an extra argument looks like a URL.
    hints = [f", did you mean --peer-urls={word}" for word in words if _is_url(word)]
    return "too many arguments" + "".join(hints)


def _is_url(word: str) -> bool:
    return word.lower().startswith("http")


def _checked(given: str) -> list[str]:
    """Validate comma-separated URLs and return them in the given order."""
    urls = given.split(",")
    try:
        check_urls(urls)
    except ConfigError as error:
        raise CommandError(Exit.ERROR, str(error)) from None
    return urls
