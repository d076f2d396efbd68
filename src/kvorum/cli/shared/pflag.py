"""Flags as etcdctl and etcdutl read them: Go's pflag, with its forms and its error texts.

    --limit 5   --limit=5   --prefix   --prefix=false   -w json   -wjson   -w=json   -i
    a `--` ends the flags; flags and arguments may be mixed

Source: spf13/pflag 1.0.5, as stock etcdctl 3.5.1 has it.
"""

from __future__ import annotations

import csv
from collections.abc import Callable, Iterable, Sequence

from kvorum.golang.quote import quote, quote_first_byte
from kvorum.golang.text import format_duration
from kvorum.golang.values import (
    GoParseError,
    parse_bool,
    parse_duration_ns,
    parse_int,
    parse_uint,
)

TYPE_CHECKING = False  # see kvorum.cli.shared
if TYPE_CHECKING:
    from typing import Any


class FlagError(Exception):
    """Flags that cannot be read. The message is pflag's."""


class Kind:
    """What the value of a flag is, and how it is read and shown."""

    __slots__ = ("adds_up", "is_bool", "name", "read", "show")

    def __init__(
        self,
        name: str,
        read: Callable[[str], Any],
        show: Callable[[Any], str] = str,
        *,
        is_bool: bool = False,
        adds_up: bool = False,
    ) -> None:
        self.name, self.read, self.show, self.is_bool = name, read, show, is_bool
        self.adds_up = adds_up
        """Given again, its values are added to those before."""


def _strings(text: str) -> list[str]:
    if not text:
        return []
    try:
        return next(csv.reader([text], strict=True))
    except csv.Error as error:
        raise GoParseError(f"parse error on line 1, column 1: {error}") from None


def _float(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise GoParseError(f"strconv.ParseFloat: parsing {quote(text)}: invalid syntax") from None


STRING = Kind("string", str)
PATH = Kind("path", str)
BOOL = Kind("bool", parse_bool, lambda value: str(value).lower(), is_bool=True)
INT64 = Kind("int", lambda text: parse_int(text, 0))
UINT64 = Kind("uint", lambda text: parse_uint(text, 0))
FLOAT = Kind("float", _float)
DURATION = Kind("duration", parse_duration_ns, format_duration)
STRINGS = Kind("strings", _strings, lambda values: f"[{','.join(values)}]", adds_up=True)


class Flag:
    """One flag of a command."""

    __slots__ = ("choices", "default", "kind", "name", "required", "shorthand", "text")

    def __init__(
        self,
        *,
        name: str,
        kind: Kind,
        default: Any,
        text: str = "",
        shorthand: str = "",
        required: bool = False,
        choices: tuple[str, ...] = (),
    ) -> None:
        self.name, self.kind, self.default, self.text = name, kind, default, text
        self.shorthand, self.required = shorthand, required
        self.choices = choices
        """What a shell offers as its value; a strict `FlagSet` takes no other."""

    @property
    def label(self) -> str:
        """How an error names it."""
        return f"-{self.shorthand}, --{self.name}" if self.shorthand else f"--{self.name}"


class FlagSet:
    """The flags of one command line, and then their values."""

    __slots__ = ("arguments", "arguments_count_at_dash", "changed", "flags", "is_strict", "values")

    def __init__(self, flags: Iterable[Flag]) -> None:
        self.flags = {flag.name: flag for flag in flags}
        self.values: dict[str, Any] = {flag.name: flag.default for flag in self.flags.values()}
        self.changed: set[str] = set()
        """Names of the flags that were given."""
        self.is_strict = False
        """Refuse empty values, and values outside of a flag's `choices`; pflag takes both."""
        self.arguments: list[str] = []
        self.arguments_count_at_dash: int | None = None
        """How many arguments stood before `--`; None: there was no `--`."""

    def set(self, name: str, text: str) -> None:
        """Give a flag a value.

        Raises:
            FlagError: the flag cannot have it.
        """
        flag = self.flags[name]
        try:
            value = flag.kind.read(text)
        except GoParseError as error:
            raise FlagError(
                f"invalid argument {quote(text)} for {quote(flag.label)} flag: {error}"
            ) from None
        if self.is_strict:
            # Most often a shell variable that is not set; the default is not what was meant.
            if not text or (flag.kind.adds_up and "" in value):
                raise FlagError(f"--{name} must not be empty")
            if flag.choices and text not in flag.choices:
                raise FlagError(f"--{name} must be one of {', '.join(flag.choices)}")
        if flag.kind.adds_up and name in self.changed:
            value = self.values[name] + value
        self.values[name] = value
        self.changed.add(name)

    def parse(self, line: Sequence[str]) -> None:
        """Read a command line.

        Raises:
            FlagError: it cannot be read.
        """
        rest = list(line)
        while rest:
            word = rest.pop(0)
            if word == "--":
                self.arguments_count_at_dash = len(self.arguments)
                self.arguments += rest
                return
            if word.startswith("--"):
                self._long(word, rest)
            elif word.startswith("-") and word != "-":
                self._short(word[1:], rest)
            else:
                self.arguments.append(word)

    def check_required(self) -> None:
        """Refuse a command line without the flags that must be given.

        Raises:
            FlagError: they are missing.
        """
        missing = sorted(
            name for name, flag in self.flags.items() if flag.required and name not in self.changed
        )
        if missing:
            names = ", ".join(f'"{name}"' for name in missing)
            raise FlagError(f"required flag(s) {names} not set")

    def _long(self, word: str, rest: list[str]) -> None:
        name, has_value, value = word[2:].partition("=")
        if not name or name.startswith("-"):
            raise FlagError(f"bad flag syntax: {word}")
        flag = self.flags.get(name)
        if flag is None:
            raise FlagError(f"unknown flag: --{name}")
        if not has_value:
            if flag.kind.is_bool:
                value = "true"
            elif rest:
                value = rest.pop(0)
            else:
                raise FlagError(f"flag needs an argument: {word}")
        self.set(name, value)

    def _short(self, letters: str, rest: list[str]) -> None:
        """Read `-abc`: each letter a flag, until one takes what follows as its value."""
        shorthands = {flag.shorthand: flag for flag in self.flags.values() if flag.shorthand}
        left = letters
        while left:
            letter, after = left[0], left[1:]
            flag = shorthands.get(letter)
            if flag is None:
                raise FlagError(f"unknown shorthand flag: {quote_first_byte(left)} in -{left}")
            if len(after) > 1 and after[0] == "=":
                value, left = after[1:], ""
            elif flag.kind.is_bool:
                value, left = "true", after
            elif after:
                value, left = after, ""
            elif rest:
                value, left = rest.pop(0), ""
            else:
                raise FlagError(f"flag needs an argument: {quote_first_byte(left)} in -{left}")
            self.set(flag.name, value)
