"""Declares each server option as one dataclass field.

    @part
    class StorageOptions(Options):
        max_wals: int = option(5, "Number of WAL files to retain.", Section.MEMBER, least=0)

Each component declares the options that it uses, and `kvorum.config.config.Config` inherits them
all. The flag, environment variable, configuration file key, `--help`, the reference page and
validation are derived from the field (`kvorum.config.flags`). The flag is the field name with
hyphens and without its unit: `backup_interval_s` is `--backup-interval`.

An etcd flag that Kvorum does not support is an unannotated attribute of the same class:
`socket_reuse_address = unsupported("false", …)`. To support it, make it a field.
"""

from collections.abc import Iterable, Mapping
from dataclasses import Field, dataclass, field, fields
from enum import Enum
from os import PathLike, fspath
from typing import Any, Final, NamedTuple, dataclass_transform


class Kind(Enum):
    """An option's value syntax. Where there is one, the value is the Go type in decode errors."""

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
        """The field's type as Go's JSON decoder names it."""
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
    """The metadata of an option, apart from its name and default."""

    help: str = ""
    section: Section
    kind: Kind
    flag: str = ""
    """The flag name, if it cannot be derived from the field name."""
    without_flag: str | None = None
    """The command-line default, if it differs from the field's default."""
    older_defaults: tuple[tuple[str, str], ...] = ()
    """`(version, default)` for emulated versions below `version`, oldest first."""
    choices: tuple[str, ...] = ()
    zero: Any = None
    """The value that replaces 0 or the empty string."""
    least: float | None = None
    """Lower values are rejected."""
    raised_to: float | None = None
    """Lower values are raised to this one."""
    experimental: bool = False
    """Also accept the flag with the `experimental-` prefix that older releases used."""
    inert: tuple[str, ...] = ()
    """For an unsupported flag: other values that are accepted because they change nothing."""
    refusal: str = ""
    """For an unsupported flag: a custom error text, with `{}` for the value."""
    refusals: tuple[tuple[str, str], ...] = ()
    """For an unsupported flag: error texts for specific values."""


class GateOption(NamedTuple):
    """The metadata of an option that is a feature gate (`--feature-gates=Name=true`)."""

    name: str
    help: str
    flag: str = ""
    """The older flag that the gate replaces."""


class Unsupported(NamedTuple):
    """An unsupported flag, which accepts only its default."""

    default: str
    option: Option


OPTION: Final = "option"
GATE: Final = "gate"
"""Field metadata keys. Every field has exactly one of the two."""
_UNITS: Final = ("_s", "_ms")


def listed(given: Iterable[str]) -> tuple[str, ...]:
    """Normalize a sequence of strings, or one comma-separated string, to a tuple."""
    # A string is itself a sequence, of characters.
    return tuple(filter(None, given.split(","))) if isinstance(given, str) else tuple(given)


def flag_name(field_name: str, option: Option) -> str:
    if option.flag:
        return option.flag
    for unit in _UNITS:
        field_name = field_name.removesuffix(unit)
    return field_name.replace("_", "-")


def option[T](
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
        default: The field's default, in its own type and unit. Durations are `float` seconds.
        text: The help for `--help` and the reference page, with values in single quotes.
        section: The section that the flag is listed in.
        kind: The value syntax. By default it is inferred from the type of `default`.
        zero: The value that replaces 0 or the empty string.
        least: Lower values are rejected.
        raised_to: Lower values are raised to this one.
        secret: Omit the value from the configuration's `repr`.
        **more: Other fields of `Option`.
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
    """Declare a feature gate that is off by default.

    Args:
        name: The gate's name.
        text: The description for docs/reference/configuration.md.
        flag: The older flag that the gate replaces.
    """
    return field(default=False, metadata={GATE: GateOption(name=name, help=text, flag=flag)})


def unsupported(
    default: str, section: Section, text: str = "", *, kind: Kind = Kind.STRING, **more: Any
) -> Unsupported:
    """Declare an unsupported etcd flag, so that setting it fails instead of being ignored.

    Args:
        default: The accepted value, as written on the command line.
        section: The section that the flag is listed in.
        text: Why the flag has no effect in Kvorum. Empty if it is not supported yet.
        kind: The value syntax.
        **more: Other fields of `Option`.
    """
    return Unsupported(default, Option(help=text, section=section, kind=kind, **more))


@dataclass_transform(frozen_default=True, kw_only_default=True)
def part[T](cls: type[T]) -> type[T]:
    """Mark a class that declares options, for the type checker only.

    Only `Config` is a real dataclass. Making each part one would slow down startup.
    """
    return cls


@part
class Options:
    """The base of the classes that declare options.

    A subclass with `whole=True` collects the fields of its bases and must be a dataclass. `zero`
    and `raised_to` are applied on construction.
    """

    def __init_subclass__(cls, *, whole: bool = False) -> None:
        if not whole:
            return
        types: dict[str, Any] = {}
        for base in reversed(cls.__mro__[1:]):
            for name, value in list(vars(base).items()):
                if isinstance(value, Field):
                    types[name] = base.__annotations__[name]
                    setattr(cls, name, value)
        cls.__annotations__ = types

    def __post_init__(self) -> None:
        for declared in fields(self):
            known: Option | None = declared.metadata.get(OPTION)
            if known is None:
                continue
            if declared.type is str and isinstance(path := getattr(self, declared.name), PathLike):
                self._set(declared.name, fspath(path))
            if known.zero is not None and getattr(self, declared.name) in (0, ""):
                self._set(declared.name, known.zero)
            if known.raised_to is not None and getattr(self, declared.name) < known.raised_to:
                self._set(declared.name, known.raised_to)

    def _set(self, name: str, value: Any) -> None:
        object.__setattr__(self, name, value)  # the dataclass is frozen
