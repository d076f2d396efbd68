"""What the operations of `kvorum` on a cluster share: connection, progress, result, exit code.

    @command("list", "", "…")
    @connection_flags
    def member_list(call: Call) -> None:
        run_operation(call, _list)

    async def _list(operation: Operation) -> None:
        view = await look(operation.client)
        operation.result({"members": …}, text)

Progress goes to standard error, the result to standard output: as text, or with --output=json for
programs. A ConfigError is wrong use, a RefusedError is a refusal, all others are failures.
"""

from __future__ import annotations

import asyncio
import json
import os
import shlex
from collections.abc import Awaitable, Callable, Mapping
from enum import IntEnum
from http.client import HTTPException
from typing import Any, NoReturn, TypeVar

from kvorum.cli.etcdctl.root import ROOT as ETCDCTL
from kvorum.cli.shared.cobra import Call, flag
from kvorum.cli.shared.connection import (
    ask_password,
    http_get,
    new_client,
    start_transport_log,
    with_discovered,
)
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import BOOL, STRING, FlagError
from kvorum.cli.shared.settings import Settings, variable_of
from kvorum.cli.shared.stdio import escape, write_error, write_text
from kvorum.client import Client, ConnectDeadlineError, DeadlineExceededError, describe
from kvorum.errors import (
    ConfigError,
    KvorumError,
    PermissionDeniedError,
    UserEmptyError,
    UserNotFoundError,
    WireError,
)
from kvorum.golang.quote import to_bytes
from kvorum.ops.connection_errors import explain
from kvorum.ops.errors import RefusedError

FORMS = ("text", "json")

CONNECTION_FLAGS = (
    "endpoints",
    "cacert",
    "cert",
    "key",
    "user",
    "password",
    "insecure-skip-tls-verify",
    "dial-timeout",
    "command-timeout",
)
"""Flags of `etcdctl`, with the same meaning and the same variables."""

_CURES = (
    (UserEmptyError, ": the cluster has users; say which you are with --user"),
    (UserNotFoundError, ": your certificate names none; say which you are with --user"),
    (PermissionDeniedError, ": a user with the role root may do this"),
)

Work = Callable[["Operation"], Awaitable[None]]
"""What a command does once it has a client."""

OwnerT = TypeVar("OwnerT", bound=Callable[..., None])


class Outcome(IntEnum):
    """Exit codes of operations."""

    DONE = 0
    FAILED = 1
    WRONG_USE = 2
    REFUSED = 3
    """It would harm the cluster; nothing was changed."""


def connection_flags(owner: OwnerT) -> OwnerT:
    """Decorator that gives a command what it needs to reach a cluster, and --output."""
    vars(owner).setdefault("flags", []).extend(
        one for one in ETCDCTL.flags if one.name in CONNECTION_FLAGS
    )
    return flag("output", STRING, FORMS[0], "output: text, json", choices=FORMS)(owner)


dry_run_flag = flag("dry-run", BOOL, False, "say what would be done, and change nothing")


class Operation:
    """One run of a command on a cluster."""

    def __init__(self, call: Call, client: Client, settings: Settings) -> None:
        self.call, self.client, self._settings = call, client, settings
        self.dry_run = bool(call.flag_set.values.get("dry-run"))
        """Say what would be done, and change nothing."""

    def say(self, text: str) -> None:
        """Tell of a step; on standard error, so that the result stands alone."""
        say(text)

    def command_line(self, *words: str) -> str:
        """Return a `kvorum` command for a shell that reaches this cluster, without a password."""
        flag_set, flags = self.call.flag_set, []
        for name in CONNECTION_FLAGS:
            if name in flag_set.changed and name != "password":
                value = flag_set.values[name]
                text = (
                    ",".join(value)
                    if name == "endpoints"
                    else flag_set.flags[name].kind.show(value)
                )
                flags.append(f"--{name}={text.partition(':')[0] if name == 'user' else text}")
        end = words.index("--") if "--" in words else len(words)
        return " ".join(map(_shell_word, ("kvorum", *words[:end], *flags, *words[end:])))

    def result(self, document: Mapping[str, Any], text: str = "") -> None:
        """Print what came out: `text`, or with --output=json the document."""
        show_result(self.call, document, text)

    async def http_get(self, endpoint: str, path: str) -> bytes:
        """What a member answers to a plain GET on its client port; empty: nothing."""
        try:
            return await asyncio.to_thread(http_get, self._settings, endpoint, path)
        except (OSError, HTTPException):
            return b""

    def refuse(self, reason: str, instead: str) -> NoReturn:
        """End with exit code 3: it would harm the cluster, and nothing was changed."""
        raise RefusedError(reason, instead)


def _shell_word(word: str) -> str:
    """Quote a word so that `escape` leaves it as it is."""
    if word.isprintable():
        return shlex.quote(word)
    return "$'" + "".join(f"\\x{byte:02x}" for byte in to_bytes(word)) + "'"


def say(text: str) -> None:
    """Write a line to standard error. Text from a cluster may have control characters."""
    write_error(f"{escape(text)}\n")


def show(text: str) -> None:
    """Write text to standard output, escaped as by `say`."""
    write_text(escape(text))


def show_result(call: Call, document: Mapping[str, Any], text: str = "") -> None:
    """What `Operation.result` does, for a command that needs no cluster."""
    if call.text("output") == "json":
        show(json.dumps(document, indent=1, ensure_ascii=False) + "\n")
    elif text:
        show(text if text.endswith("\n") else f"{text}\n")
    else:
        width = max(map(len, document), default=0)
        show("".join(f"{name:{width}}  {value}\n" for name, value in document.items()))


def run_operation(call: Call, work: Work) -> None:
    """Connect, do the work, close.

    Raises:
        CommandError: with an Outcome as its code.
    """
    settings = ask_password(with_discovered(_settings(call)))
    start_transport_log(settings)
    try:
        asyncio.run(_run(call, settings, work))
    except RefusedError as error:
        instead = f"\nInstead: {error.instead}" if error.instead else ""
        raise CommandError(Outcome.REFUSED, f"refused: {error.reason}{instead}") from None
    except ConfigError as error:
        raise CommandError(Outcome.WRONG_USE, str(error)) from None
    except ConnectDeadlineError as error:
        failure = error.connection_error
        text = f"no member answers; the last to be tried was {failure.endpoint}: {explain(failure)}"
        raise CommandError(Outcome.FAILED, text) from None
    except WireError as error:
        # Members of 3.4 tell of their own deadline with the code Unknown.
        if DeadlineExceededError.text in describe(error):
            text = (
                "the cluster did not answer in time: `kvorum doctor` tells whether it is well; "
                "--command-timeout gives it longer"
            )
            if call.text("user"):
                text += (
                    ". A login needs a majority. If that is lost for good, "
                    "`kvorum recover-quorum --data-dir=DIR` needs no login"
                )
            raise CommandError(Outcome.FAILED, text) from None
        # Before 3.6, some calls tell these errors with the code Unknown and another prefix.
        told = error.message.replace("auth:", "etcdserver:")
        cure = next((text for kind, text in _CURES if told == kind.text), "")
        raise CommandError(Outcome.FAILED, describe(error) + cure) from None
    except KvorumError as error:
        raise CommandError(Outcome.FAILED, str(error)) from None
    except OSError as error:
        reason = f"{error.filename}: {(error.strerror or '').lower()}" if error.filename else error
        raise CommandError(Outcome.FAILED, str(reason)) from None


async def _run(call: Call, settings: Settings, work: Work) -> None:
    async with new_client(settings, settings.endpoints) as client:
        await work(Operation(call, client, settings))


def _settings(call: Call) -> Settings:
    """The flags, completed by the variables of `etcdctl`; a flag goes before its variable."""
    flag_set = call.flag_set
    for name in CONNECTION_FLAGS:
        value = os.environ.get(variable_of(name))
        if value and name not in flag_set.changed:
            try:
                flag_set.set(name, value)
            except FlagError as error:
                raise CommandError(Outcome.WRONG_USE, f"{variable_of(name)}: {error}") from None
    defaults = {one.name: one.default for one in ETCDCTL.flags}
    return Settings(defaults | flag_set.values)
