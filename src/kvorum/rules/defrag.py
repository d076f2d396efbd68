"""Rules of defragmentation: expressions that say whether a member is worth it.

    dbQuotaUsage > 0.7 || dbSizeFree > 500*1024*1024

Numbers, the variables of `Sizes`, and the operators of Go with Go's precedence:

    ||   &&   == != < <= > >=   + -   * / %   ! -   ( )

All numbers are floating point, so `1/2` is a half. (etcd-defrag divides two whole literals as Go
does, so there `dbQuotaUsage > 80/100` always holds.) What is wrong with a rule is found when it is
read, before any member is looked at; only a division by zero is found later.

Source: the README of ahrtr/etcd-defrag, "Defragmentation Rule".
"""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from kvorum.errors import ConfigError

Value = float | bool
Operand = Callable[[], Value]
Variables = Mapping[str, float]

USAGE_WARNED = 0.8
"""Who has taken so much of the quota is told to look after it."""
HOURS_WARNED = 24.0
"""So is who will have taken all of it within so many hours."""
USAGE_DISARMED = 0.9
"""Below this there is room again, and the alarm NOSPACE can be taken back."""

DEPTH_MAX = 50
"""So many parentheses and signs may stand in each other."""

_TOKEN = re.compile(
    r"\s*(\d+\.?\d*(?:[eE][+-]?\d+)?|\.\d+|[A-Za-z_]\w*|&&|\|\||[=!<>]=|[-+*/%<>!()])"
)
_NUMBER = re.compile(r"[\d.]")


@dataclass(frozen=True, slots=True)
class Sizes:
    """Of a member's database, in bytes: what a rule can ask for."""

    size: int
    in_use: int
    quota: float
    """Infinite: it may grow as it likes."""

    @property
    def usage(self) -> float:
        """Which part of the quota is taken."""
        return self.size / self.quota

    def variables(self) -> dict[str, float]:
        return {
            "dbSize": self.size,
            "dbSizeInUse": self.in_use,
            "dbSizeFree": self.size - self.in_use,
            "dbQuota": self.quota,
            "dbQuotaUsage": self.usage,
        }


VARIABLES = tuple(Sizes(1, 1, 1).variables())


@dataclass(frozen=True, slots=True)
class _Part:
    """A part of an expression: how its value is found, and whether that is a truth value."""

    value: Callable[[Variables], Value]
    is_bool: bool


@dataclass(frozen=True, slots=True)
class _Operator:
    level: int
    """Which ones are taken first: the higher."""
    of_bools: bool | None
    """What it stands between; None: either, but two of a kind."""
    gives_bool: bool
    work: Callable[[Operand, Operand], Value]


def _both(work: Callable[[float, float], Value]) -> Callable[[Operand, Operand], Value]:
    """An operator that always looks at both sides, as all but `||` and `&&` do."""
    return lambda left, right: work(left(), right())


_OPERATORS = {
    "||": _Operator(1, True, True, lambda left, right: left() or right()),
    "&&": _Operator(2, True, True, lambda left, right: left() and right()),
    "==": _Operator(3, None, True, _both(operator.eq)),
    "!=": _Operator(3, None, True, _both(operator.ne)),
    "<": _Operator(3, False, True, _both(operator.lt)),
    "<=": _Operator(3, False, True, _both(operator.le)),
    ">": _Operator(3, False, True, _both(operator.gt)),
    ">=": _Operator(3, False, True, _both(operator.ge)),
    "+": _Operator(4, False, False, _both(operator.add)),
    "-": _Operator(4, False, False, _both(operator.sub)),
    "*": _Operator(5, False, False, _both(operator.mul)),
    "/": _Operator(5, False, False, _both(operator.truediv)),
    "%": _Operator(5, False, False, _both(math.fmod)),
}


class Rule:
    """A rule that has been read.

    Raises:
        ConfigError: it is none; the text says what is wrong with it, and where.
    """

    def __init__(self, text: str) -> None:
        self.text = text
        self._whole = _Reader(text).whole() if text.strip() else None

    def holds(self, sizes: Sizes) -> bool:
        """Whether the member is to be defragmented. An empty rule always holds.

        Raises:
            ConfigError: it divides by zero.
        """
        if self._whole is None:
            return True
        try:
            return bool(self._whole.value(sizes.variables()))
        except (ArithmeticError, ValueError):
            raise ConfigError(f"the rule {self.text!r} divides by zero") from None


class _Reader:
    """Reads an expression from left to right."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._depth = 0
        self._tokens: list[str] = []
        position, end = 0, len(text.rstrip())
        while position < end:
            found = _TOKEN.match(text, position)
            if found is None:
                raise self._wrong(f"{text[position:].split(maxsplit=1)[0]!r} is not understood")
            self._tokens.append(found[1])
            position = found.end()

    def whole(self) -> _Part:
        part = self._expression(1)
        if self._tokens:
            raise self._wrong(f"{self._tokens[0]!r} is not expected")
        if not part.is_bool:
            raise self._wrong("it is a number, and must be true or false")
        return part

    def _expression(self, level: int) -> _Part:
        """What stands between operators of a lower level."""
        left = self._single()
        while self._tokens:
            name = self._tokens[0]
            found = _OPERATORS.get(name)
            if found is None or found.level < level:
                break
            del self._tokens[0]
            left = self._joined(name, found, left, self._expression(found.level + 1))
        return left

    def _joined(self, name: str, by: _Operator, left: _Part, right: _Part) -> _Part:
        wanted = left.is_bool if by.of_bools is None else by.of_bools
        if {left.is_bool, right.is_bool} != {wanted}:
            kinds = {None: "the same kind", True: "comparisons", False: "numbers"}
            raise self._wrong(f"{name} needs {kinds[by.of_bools]} on both sides")
        return _Part(
            lambda known: by.work(partial(left.value, known), partial(right.value, known)),
            by.gives_bool,
        )

    def _single(self) -> _Part:
        """A number, a variable, something in parentheses; or one of them with a sign."""
        if not self._tokens:
            raise self._wrong("something is missing at its end")
        token = self._tokens.pop(0)
        if token in {"(", "!", "-", "+"}:
            self._depth += 1
            if self._depth > DEPTH_MAX:
                raise self._wrong(f"more than {DEPTH_MAX} parentheses stand in each other")
            part = self._grouped() if token == "(" else self._signed(token)
            self._depth -= 1
            return part
        if _NUMBER.match(token):
            number = float(token)
            return _Part(lambda _: number, is_bool=False)
        if token in {"true", "false"}:
            return _Part(lambda _: token == "true", is_bool=True)
        if token in VARIABLES:
            return _Part(lambda known: known[token], is_bool=False)
        if token.isidentifier():
            raise self._wrong(f"there is no {token}, only {', '.join(VARIABLES)}")
        raise self._wrong(f"{token!r} is not expected")

    def _grouped(self) -> _Part:
        part = self._expression(1)
        if not self._tokens or self._tokens.pop(0) != ")":
            raise self._wrong("a parenthesis is not closed")
        return part

    def _signed(self, sign: str) -> _Part:
        part = self._single()
        if part.is_bool != (sign == "!"):
            raise self._wrong(f"{sign} needs a {'comparison' if sign == '!' else 'number'}")
        if sign == "!":
            return _Part(lambda known: not part.value(known), is_bool=True)
        return part if sign == "+" else _Part(lambda known: -part.value(known), is_bool=False)

    def _wrong(self, reason: str) -> ConfigError:
        return ConfigError(f"the rule {self._text!r} cannot be used: {reason}")
