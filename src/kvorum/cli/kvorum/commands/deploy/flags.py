"""What the commands of `kvorum deploy` share: they print a file, or write it where it belongs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.runner import FORMS, Outcome, OwnerT, show_result
from kvorum.cli.shared.cobra import Call, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import BOOL, PATH, STRING
from kvorum.cli.shared.stdio import write_error
from kvorum.durable import replace_file
from kvorum.errors import ConfigError
from kvorum.ops.deploy.containerfile import image_name
from kvorum.ops.deploy.paths import flag_paths
from kvorum.ops.deploy.systemd import BIN, USER
from kvorum.proto.versions import DEFAULT_SERVER_VERSION

IMAGE = image_name(DEFAULT_SERVER_VERSION)

image_flag = flag("image", STRING, IMAGE, f"image with Kvorum in it  [default: {IMAGE}]")


def file_flags(owner: OwnerT) -> OwnerT:
    """Decorator: where the file goes."""
    for add in (
        flag("file", PATH, "", "write it into this file or folder  [default: print it]"),
        flag("overwrite", BOOL, False, "replace the file if it is there and different"),
        flag("output", STRING, FORMS[0], "output: text, json", choices=FORMS),
    ):
        owner = add(owner)
    return owner


def unit_flags(owner: OwnerT) -> OwnerT:
    """Decorator: what a unit of systemd runs, and as whom."""
    for add in (
        flag("bin", PATH, BIN, f"folder that Kvorum's programs are in  [default: {BIN}]"),
        flag("user", STRING, USER, f"who runs it  [default: {USER}]"),
    ):
        owner = add(owner)
    return owner


@contextmanager
def usage_errors() -> Iterator[None]:
    """Report a ConfigError as wrong use of the command."""
    try:
        yield
    except ConfigError as error:
        raise CommandError(Outcome.WRONG_USE, str(error)) from None


def check_absolute_paths(words: Sequence[str]) -> None:
    """Refuse a relative path: a service or a container does not start in this directory."""
    for path in flag_paths(words):
        if not path.path.startswith("/"):
            text = f"--{path.flag} needs an absolute path, not {path.path!r}"
            raise CommandError(Outcome.WRONG_USE, text)


def hand_out(call: Call, name: str, text: str, *, following: str, example_of: str = "") -> None:
    """Print a file, or write it.

    Args:
        call: has `file_flags`.
        name: of the file, where only a folder is given.
        text: of the file.
        following: what to do with the file.
        example_of: what the user has not said. The file then has examples, and is only printed.

    Raises:
        CommandError: it cannot be written; or another one is there.
    """
    if call.text("output") not in FORMS:
        raise CommandError(Outcome.WRONG_USE, f"--output must be one of {', '.join(FORMS)}")
    if not call.text("file"):
        show_result(call, {"name": name, "text": text}, text)
        if example_of:
            write_error(f"Note: this is an example. Say {example_of}\n")
        return
    if example_of:
        raise CommandError(Outcome.WRONG_USE, f"say {example_of}; without it this is an example")
    path = Path(call.text("file"))
    path = path / name if path.is_dir() else path
    if not path.parent.is_dir():
        raise CommandError(Outcome.WRONG_USE, f"there is no folder {path.parent}")
    with offline():
        if path.exists() and path.read_text() != text and not call.on("overwrite"):
            raise CommandError(
                Outcome.REFUSED,
                f"refused: {path} is there already, and different\n"
                "Instead: compare them; --overwrite replaces it",
            )
        replace_file(path, text.encode())
    document = {"name": name, "text": text, "file": str(path), "next": following}
    show_result(call, document, f"{path} is written.\nNext: {following}")
