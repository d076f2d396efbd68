"""An option of a member is one field of a dataclass.

    @part
    class StorageOptions(Options):
        max_wals: int = option(5, "Log segments to keep; 0: all.", Section.MEMBER, least=0)

Each part of a member declares the options that it obeys, and `kvorum.config.config.Config` inherits
them all. Flag, variable, key of the configuration file, `--help`, docs/configuration.md and the
checks are read from the field (`kvorum.config.flags`). The flag is the field's name with hyphens
and without its unit: `backup_interval_s` is `--backup-interval`.

A flag of etcd that Kvorum knows and does not support yet stands in the same class, as an attribute
without a type: `socket_reuse_address = refused("false", …)`. To support it, write a field instead.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import Field, dataclass, field, fields
from enum import Enum
from typing import Any, Final, NamedTuple, TypeVar, dataclass_transform

T = TypeVar("T")


class Kind(Enum):
    """How a value is written; the value is the Go type that a wrong type in the file is told by."""

    STRING = "string"
    BOOL = "bool"
    UINT = "uint"
    UINT64 = "uint64"
    UINT32 = "uint32"
    INT = "int"
    INT64 = "int64"
    FLAG_DURATION = "time.Duration"
    URLS = "comma-joined URLs"
    OPTIONAL_URLS = "comma-joined URLs, or nothing"
    STRINGS = "[]string"
    ENDPOINTS = "comma-joined endpoints"
    CHOICE = "one of a few strings"
    GATES = "feature gates"
    ORIGINS = "comma-joined URLs, or *"
    HOSTS = "comma-joined host names, or *"

    @property
    def go_type(self) -> str:
        """As Go's JSON decoder names the type of the field."""
        return "string" if self in _STRING_KINDS else self.value


_STRING_KINDS = {
    Kind.ENDPOINTS,
    Kind.URLS,
    Kind.OPTIONAL_URLS,
    Kind.CHOICE,
    Kind.GATES,
    Kind.ORIGINS,
    Kind.HOSTS,
}
_KINDS: Mapping[type, Kind] = {
    bool: Kind.BOOL,
    int: Kind.UINT,
    float: Kind.FLAG_DURATION,
    str: Kind.STRING,
    tuple: Kind.STRINGS,
}


class Section(Enum):
    """Headings of `--help`, in etcd's order."""

    MEMBER = "Member"
    CLUSTERING = "Clustering"
    SECURITY = "Security"
    AUTH = "Auth"
    PROFILING = "Profiling and Monitoring"
    LOGGING = "Logging"
    TRACING = "Distributed tracing"
    FEATURES = "Features"
    UNSAFE = "Unsafe feature"
    KVORUM = "Kvorum"


@dataclass(frozen=True, slots=True, kw_only=True)
class Option:
    """What is known of an option besides its name and its default."""

    help: str = ""
    section: Section
    kind: Kind
    flag: str = ""
    """Its name, where it does not follow from the field's."""
    without_flag: str | None = None
    """What a command line without the flag stands for, where that is not the field's default."""
    older_defaults: tuple[tuple[str, str], ...] = ()
    """Of members that present themselves as older than a version; the oldest version first."""
    choices: tuple[str, ...] = ()
    zero: Any = None
    """What 0 or the empty string stands for, if not for itself."""
    least: float | None = None
    """Lower values are refused."""
    raised_to: float | None = None
    """Lower values are taken, and stand for this one."""
    experimental: bool = False
    """Older releases had the flag with `experimental-` in front; both names are taken."""
    inert: tuple[str, ...] = ()
    """Of a refused flag: values besides the default that are taken, for they change nothing."""
    refusal: str = ""
    """Of a refused flag: the text for other values, with `{}` for the value; empty: the usual."""
    refusals: tuple[tuple[str, str], ...] = ()
    """Of a refused flag: values with a text of their own."""


class GateOption(NamedTuple):
    """What is known of an option that is a feature gate (`--feature-gates=Name=true`)."""

    name: str
    help: str
    flag: str = ""
    """The older flag that the gate replaces."""


class Refused(NamedTuple):
    """A flag that is taken with its default alone."""

    default: str
    option: Option


OPTION: Final = "option"
GATE: Final = "gate"
"""Keys of a field's metadata: a field has one of both."""
_UNITS: Final = ("_s", "_ms")


def listed(given: Iterable[str]) -> tuple[str, ...]:
    """Several strings, as a program gives them: in a sequence, or in one string with commas."""
    # A string is a sequence too, of its letters.
    return tuple(filter(None, given.split(","))) if isinstance(given, str) else tuple(given)


def flag_name(field_name: str, option: Option) -> str:
    """The name of an option's flag."""
    if option.flag:
        return option.flag
    for unit in _UNITS:
        field_name = field_name.removesuffix(unit)
    return field_name.replace("_", "-")


def option(
    default: T,
    text: str,
    section: Section,
    *,
    kind: Kind | None = None,
    zero: T | None = None,
    least: T | None = None,
    raised_to: T | None = None,
    secret: bool = False,
    **more: Any,
) -> T:
    """Declare an option.

    Args:
        default: of the field, in its own type and unit; durations are seconds, as `float`.
        text: one sentence for `--help` and docs/configuration.md, with values in single quotes.
        section: where the flag stands in both.
        kind: how a value is written; None: as usual for the type of the default.
        zero: see `Option`, as the next two.
        least: likewise.
        raised_to: likewise.
        secret: the value is no part of the configuration's `repr`.
        **more: other fields of `Option`.
    """
    usual = Kind.CHOICE if "choices" in more else _KINDS[type(default)]
    known = Option(
        help=text,
        section=section,
        kind=kind or usual,
        zero=zero,
        least=least,  # type: ignore[arg-type]  # a bound makes sense for numbers alone
        raised_to=raised_to,  # type: ignore[arg-type]
        **more,
    )
    return field(default=default, repr=not secret, metadata={OPTION: known})


def gate(name: str, text: str, *, flag: str = "") -> bool:
    """Declare an option that a feature gate sets and that is off by default.

    Args:
        name: of the gate.
        text: one sentence for docs/configuration.md.
        flag: the older flag that the gate replaces.
    """
    return field(default=False, metadata={GATE: GateOption(name=name, help=text, flag=flag)})


def refused(
    default: str, section: Section, text: str = "", *, kind: Kind = Kind.STRING, **more: Any
) -> Refused:
    """Declare a flag of etcd that is not supported, so that nobody believes to have set it.

    Args:
        default: as it would be given. It is taken, and any other value is refused by name.
        section: see `option`.
        text: why it has no effect here; empty: it will be supported.
        kind: how a value is written.
        **more: other fields of `Option`.
    """
    return Refused(default, Option(help=text, section=section, kind=kind, **more))


@dataclass_transform(frozen_default=True, kw_only_default=True)
def part(cls: type[T]) -> type[T]:
    """Say that a class declares options. Only `Config`, which inherits them, is made into objects.

    This is for the type checker alone. Were each part a dataclass, a start would take longer.
    """
    return cls


@part
class Options:
    """Base of the classes that declare options.

    A class that inherits parts and is `whole` takes over their fields, and is to be a dataclass.
    Values that stand for another one are replaced when an object is made.
    """

    def __init_subclass__(cls, *, whole: bool = False) -> None:
        if not whole:
            return
        types: dict[str, Any] = {}
        for one in reversed(cls.__mro__[1:]):
            for name, value in list(vars(one).items()):
                if isinstance(value, Field):
                    types[name] = one.__annotations__[name]
                    setattr(cls, name, value)
        cls.__annotations__ = types

    def __post_init__(self) -> None:
        for one in fields(self):
            known: Option | None = one.metadata.get(OPTION)
            if known is None:
                continue
            if known.zero is not None and getattr(self, one.name) in (0, ""):
                self._set(one.name, known.zero)
            if known.raised_to is not None and getattr(self, one.name) < known.raised_to:
                self._set(one.name, known.raised_to)

    def _set(self, name: str, value: Any) -> None:
        object.__setattr__(self, name, value)  # the one way in a frozen class
