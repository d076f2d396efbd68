"""Old names of renamed attributes and dataclass fields (docs/compatibility.md).

@accept_aliases
@dataclass(frozen=True, kw_only=True)
class ClientOptions:
    round_robin: bool = True
    spread = Alias("round_robin")
"""

from __future__ import annotations

import functools
import inspect
from dataclasses import InitVar, dataclass
from typing import Any, Final, TypeVar

from kvorum.errors import ConfigError

T = TypeVar("T")

_ORIGINAL: Final = "_original"


class Alias:
    """A read-only attribute that returns the attribute `target` of the same object.

    Not for a method: `create_autospec` would take its `self` for an argument.
    """

    def __init__(self, target: str) -> None:
        self.target = target
        self.__doc__ = f"Alias of `{target}`."

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return getattr(owner if instance is None else instance, self.target)


@dataclass(repr=False, eq=False)
class _Replaceable:
    """Source of a pseudo-field that `dataclasses.replace` passes on and `fields` omits."""

    _original: InitVar[object] = None


def aliases_of(cls: type) -> dict[str, str]:
    """Return the target of each `Alias` of a class, including inherited ones."""
    return {
        name: value.target
        for base in cls.__mro__
        for name, value in vars(base).items()
        if isinstance(value, Alias)
    }


def accept_aliases(cls: type[T]) -> type[T]:
    """Make a dataclass accept its aliases as keywords, also in `dataclasses.replace`.

    The constructor raises `ConfigError` if an alias and its target have different values.
    """
    aliases = aliases_of(cls)
    patched: Any = cls
    init = patched.__init__

    @functools.wraps(init)
    def init_with_aliases(self: T, *args: Any, **kwargs: Any) -> None:
        # replace() passes every field. The original shows which ones the caller did not set.
        original = kwargs.pop(_ORIGINAL, None)
        for alias, target in aliases.items():
            if alias not in kwargs:
                continue
            value = kwargs.pop(alias)
            other = kwargs.get(target, value)
            if other != value and (original is None or other != getattr(original, target)):
                raise ConfigError(describe_conflict(alias, target))
            kwargs[target] = value
        init(self, *args, **kwargs)

    signature = inspect.signature(init)
    parameters = signature.parameters
    renamed = [parameters[target].replace(name=alias) for alias, target in aliases.items()]
    patched.__init__ = init_with_aliases
    patched.__init__.__signature__ = signature.replace(parameters=[*parameters.values(), *renamed])
    patched.__dataclass_fields__ |= _Replaceable.__dataclass_fields__
    setattr(cls, _ORIGINAL, property(lambda self: self))
    return cls


def describe_conflict(alias: str, target: str) -> str:
    """Return the error message for an alias and its target that were given different values."""
    return f"{alias} is an alias of {target}, and their values differ; set only {target}"
