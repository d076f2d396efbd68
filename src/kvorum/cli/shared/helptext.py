"""Help output: a command's usage, description, subcommands and flags."""

import shutil
import textwrap
from collections.abc import Iterator, Sequence
from itertools import zip_longest

from kvorum.cli.shared.cobra import HELP_FLAG, Command, Group, ResolvedCommand
from kvorum.cli.shared.pflag import Flag

COLUMNS_MIN, COLUMNS_MAX = 50, 78
NAME_COLUMNS_MAX = 30
"""The description of a longer name starts on the next line."""

_INDENT = "  "
_MORE = "Run '{} {} --help' for more.\n"


def help_of(root: Group, found: ResolvedCommand) -> str:
    """Return a command's help, wrapped to the terminal's width."""
    command = found.command
    own = [] if command is root else [*found.group_flags, *command.flags]
    name = " ".join((root.name, *found.path))
    if isinstance(command, Group):
        text = [f"{command.summary}."]
        children = filter(None, map(command.listed, command.names))
        rows = children if root.is_own else _leaves(command, path="")  # etcd's tools list all
        commands = _section("Commands", sorted(rows))
    else:
        text = [f"{command.summary}.", *command.text.replace("{program}", root.name).split("\n\n")]
        commands = ""
    parts = [
        usage_of(command, name),
        "\n\n".join(_wrapped(part, _INDENT, _INDENT) for part in text if part) + "\n",
        commands,
        _section("Options", [*_rows(own), *_rows([HELP_FLAG])]),
        global_options(root),
        _MORE.format(name, command.word) if root.is_own and isinstance(command, Group) else "",
    ]
    return "\n".join(filter(None, parts))


def usage_of(command: Command | Group, name: str) -> str:
    words = command.word if isinstance(command, Group) else command.usage
    beginning = f"Usage: {name} "
    return _wrapped(f"[flags] {words}", beginning, " " * len(beginning)) + "\n"


def global_options(root: Group) -> str:
    return _section("Global options", _rows(root.flags)) if root.flags else ""


def _leaves(group: Group, path: str) -> Iterator[tuple[str, str]]:
    """Yield the full name and the summary of each visible command below a group."""
    for name in group.names:
        below = group.child(name)
        if isinstance(below, Group):
            yield from _leaves(below, f"{path}{name} ")
        elif not below.hidden:
            yield f"{path}{name}", below.summary


def _rows(flags: Sequence[Flag]) -> list[tuple[str, str]]:
    rows = []
    for flag in sorted(flags, key=lambda flag: flag.name):
        name = f"-{flag.shorthand}, --{flag.name}" if flag.shorthand else f"--{flag.name}"
        rows.append((name if flag.kind.is_bool else f"{name} {flag.kind.name.upper()}", flag.text))
    return rows


def _section(heading: str, rows: Sequence[tuple[str, str]]) -> str:
    columns = min(max(len(name) for name, _ in rows), NAME_COLUMNS_MAX) + 2
    parts = [f"{heading}:\n"]
    for name, text in rows:
        lines = textwrap.wrap(text, max(_columns() - columns - 2, 10))
        names = [name] if len(name) <= columns - 2 else [name, ""]
        texts = lines if len(names) == 1 else ["", *lines]
        for left, right in zip_longest(names, texts, fillvalue=""):
            parts.append(f"{_INDENT}{left:{columns}}{right}".rstrip() + "\n")
    return "".join(parts)


def _wrapped(text: str, first_indent: str, indent: str) -> str:
    if text.startswith(_INDENT):  # examples are commands, so they are not wrapped
        return textwrap.indent(text.rstrip(), indent)
    return textwrap.fill(text, _columns(), initial_indent=first_indent, subsequent_indent=indent)


def _columns() -> int:
    return max(COLUMNS_MIN, min(shutil.get_terminal_size().columns - 2, COLUMNS_MAX))
