"""Flags and output shared by the `kvorum deploy` commands, which print or write a file."""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import reduce
from itertools import pairwise
from pathlib import Path
from typing import Any

from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.reporting import FORMS, Outcome, show_result
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import BOOL, PATH, STRING
from kvorum.cli.shared.stdio import write_error
from kvorum.errors import ConfigError
from kvorum.files.durable import replace_file
from kvorum.files.presence import is_directory, path_exists
from kvorum.ops.backup.stores.url import StoreUrl
from kvorum.ops.deploy.image_names import release_image_name
from kvorum.ops.deploy.paths import STORE_FLAGS, flag_paths
from kvorum.ops.deploy.systemd import BIN, USER
from kvorum.proto.versions import DEFAULT_SERVER_VERSION

IMAGE = release_image_name(DEFAULT_SERVER_VERSION)
_PASSWORD = re.compile(r"^[\w-]*(password=.|user=[^:]*:.)", re.DOTALL)
"""Matches `NAME=VALUE` of a password flag, and of `--user=NAME:PASSWORD`."""
_PASSWORD_WARNING = """\
Warning: this file contains a password (--{}), and every user of the machine can see it in the
process list. Pass it in a variable instead: see "Passwords" in docs/reference/deployment.md.
"""

image_flag = flag("image", STRING, IMAGE, f"the Kvorum container image  [default: {IMAGE}]")


def flag_group[OwnerT: Callable[..., None]](
    *flags: Callable[[Any], Any],
) -> Callable[[OwnerT], OwnerT]:
    return lambda owner: reduce(lambda flagged, add: add(flagged), flags, owner)


file_flags = flag_group(
    flag("file", PATH, "", "write to this file or directory  [default: stdout]"),
    flag("overwrite", BOOL, False, "replace an existing file with different content"),
    flag("output", STRING, FORMS[0], "output: text, json", choices=FORMS),
)
unit_flags = flag_group(
    flag("bin", PATH, BIN, f"directory of Kvorum's executables  [default: {BIN}]"),
    flag("user", STRING, USER, f"the user that runs the unit  [default: {USER}]"),
)


@contextmanager
def usage_errors() -> Iterator[None]:
    try:
        yield
    except ConfigError as error:
        raise CommandError(Outcome.WRONG_USE, str(error)) from None


def check_absolute_paths(words: Sequence[str]) -> None:
    """Reject relative paths: a service or a container has a different working directory."""
    for path in flag_paths(words):
        if not path.path.startswith("/"):
            text = f"--{path.flag} needs an absolute path, not {path.path!r}"
            raise CommandError(Outcome.WRONG_USE, text)


def _flags_with_password(call: Context) -> list[str]:
    given = [f"{name}={value}" for name, value in call.flag_set.values.items()]
    for word, following in pairwise([*call.passthrough_args, ""]):
        if word.startswith("-"):  # its value may start with a hyphen too
            given.append((word if "=" in word else f"{word}={following}").lstrip("-"))
    return [flag.partition("=")[0] for flag in given if _has_password(flag)]


def _has_password(flag: str) -> bool:
    """Return whether `NAME=VALUE` has a secret. A `StoreUrl` differs if it has masked one."""
    name, _, value = flag.partition("=")
    url = StoreUrl(value)
    return bool(_PASSWORD.search(flag) or url.password or (name in STORE_FLAGS and url != value))


def emit_file(call: Context, name: str, text: str, *, following: str, example_of: str = "") -> None:
    """Print a generated file, or write it to --file.

    Args:
        call: an invocation with `file_flags`.
        name: the file name, used if --file is a directory.
        text: the content.
        following: the next step to print.
        example_of: the missing input. If set, the content is an example and can only be printed.

    Raises:
        CommandError: the file cannot be written, or exists with different content.
    """
    if call.get_str("output") not in FORMS:
        raise CommandError(Outcome.WRONG_USE, f"--output must be one of {', '.join(FORMS)}")
    if secrets := _flags_with_password(call):
        write_error(_PASSWORD_WARNING.format(", --".join(secrets)))
    if not call.get_str("file"):
        show_result(call, {"name": name, "text": text}, text)
        if example_of:
            write_error(f"Note: this is an example. Specify {example_of}\n")
        return
    if example_of:
        raise CommandError(
            Outcome.WRONG_USE, f"specify {example_of}; without it this is an example"
        )
    path = Path(call.get_str("file"))
    with offline():
        path = path / name if is_directory(path) else path
        if not is_directory(path.parent):
            raise CommandError(Outcome.WRONG_USE, f"no such directory: {path.parent}")
        if path_exists(path) and path.read_text() != text and not call.get_bool("overwrite"):
            raise CommandError(
                Outcome.REFUSED,
                f"refused: {path} already exists with different content\nInstead: compare them; "
                "--overwrite replaces it",
            )
        replace_file(path, text.encode(), mode=0o600 if secrets else 0o644)
    document = {"name": name, "text": text, "file": str(path), "next": following}
    show_result(call, document, f"Wrote {path}.\nNext: {following}")
