"""The parser of defragmentation rules: expressions that select the members to defragment.

    dbQuotaUsage > 0.7 || dbSizeFree > 500*1024*1024

A rule has numbers, the variables of `Sizes`, and Go's operators with Go's precedence:

    ||   &&   == != < <= > >=   + -   * / %   ! -   ( )

All numbers are floating point, so `1/2` is 0.5. (etcd-defrag divides two integer literals as Go
does, so there `dbQuotaUsage > 80/100` is always true.) Syntax and type errors are raised at parse
time, before any member is queried; only a division by zero is raised later.

Source: the README of ahrtr/etcd-defrag, "Defragmentation Rule".
"""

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
"""The quota usage at which to warn."""
HOURS_WARNED = 24.0
"""Also warn if the quota will be reached within this many hours."""
USAGE_DISARMED = 0.9
"""The quota usage below which the NOSPACE alarm can be disarmed."""

DEPTH_MAX = 50
"""The deepest nesting of parentheses and unary operators."""

_TOKEN = re.compile(
    r"\s*(\d+\.?\d*(?:[eE][+-]?\d+)?|\.\d+|[A-Za-z_]\w*|&&|\|\||[=!<>]=|[-+*/%<>!()])"
)
_NUMBER = re.compile(r"[\d.]")


@dataclass(frozen=True, slots=True)
class Sizes:
    """The sizes of a member's database in bytes: the inputs of a rule."""

    size: int
    in_use: int
    quota: float
    """Infinite if the quota is disabled."""

    @property
    def usage(self) -> float:
        """The fraction of the quota that the file takes."""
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
class _Node:
    """A compiled subexpression: its evaluator and its type."""

    value: Callable[[Variables], Value]
    is_bool: bool


@dataclass(frozen=True, slots=True)
class _Operator:
    level: int
    """The precedence; higher binds tighter."""
    of_bools: bool | None
    """Whether the operands are booleans; None allows either type if both match."""
    gives_bool: bool
    work: Callable[[Value, Operand], Value]


def _eager(work: Callable[[float, float], Value]) -> Callable[[Value, Operand], Value]:
    """Wrap an operator that evaluates both operands, as all but `||` and `&&` do."""
    return lambda left, right: work(left, right())


_OPERATORS = {  # level, of_bools, gives_bool, work
    "||": _Operator(1, True, True, lambda left, right: left or right()),
    "&&": _Operator(2, True, True, lambda left, right: left and right()),
    "==": _Operator(3, None, True, _eager(operator.eq)),
    "!=": _Operator(3, None, True, _eager(operator.ne)),
    "<": _Operator(3, False, True, _eager(operator.lt)),
    "<=": _Operator(3, False, True, _eager(operator.le)),
    ">": _Operator(3, False, True, _eager(operator.gt)),
    ">=": _Operator(3, False, True, _eager(operator.ge)),
    "+": _Operator(4, False, False, _eager(operator.add)),
    "-": _Operator(4, False, False, _eager(operator.sub)),
    "*": _Operator(5, False, False, _eager(operator.mul)),
    "/": _Operator(5, False, False, _eager(operator.truediv)),
    "%": _Operator(5, False, False, _eager(math.fmod)),
}


def _evaluate_chain(
    first: _Node, steps: list[tuple[_Operator, _Node]], variables: Variables
) -> Value:
    """Apply operators from left to right, in a loop: a long chain would overflow the stack."""
    value = first.value(variables)
    for by, right in steps:
        value = by.work(value, partial(right.value, variables))
    return value


class Rule:
    """A parsed rule.

    Raises:
        ConfigError: the text is not a valid rule; the message says what is wrong, and where.
    """

    def __init__(self, text: str) -> None:
        self.text = text
        self._root = _Parser(text).parse() if text.strip() else None

    def holds(self, sizes: Sizes) -> bool:
        """Return whether the member is to be defragmented. An empty rule always matches.

        Raises:
            ConfigError: the rule divides by zero.
        """
        if self._root is None:
            return True
        try:
            return bool(self._root.value(sizes.variables()))
        except ArithmeticError, ValueError:
            raise ConfigError(f"the rule {self.text!r} divides by zero") from None


class _Parser:
    """A precedence-climbing parser."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._depth = 0
        self._tokens: list[str] = []
        position, end = 0, len(text.rstrip())
        while position < end:
            found = _TOKEN.match(text, position)
            if found is None:
                raise self._error(f"invalid token {text[position:].split(maxsplit=1)[0]!r}")
            self._tokens.append(found[1])
            position = found.end()

    def parse(self) -> _Node:
        part = self._expression(level=1)
        if self._tokens:
            raise self._error(f"unexpected {self._tokens[0]!r}")
        if not part.is_bool:
            raise self._error("it is a number, and must be true or false")
        return part

    def _expression(self, level: int) -> _Node:
        """Parse an expression whose operators have at least the precedence `level`."""
        first = self._operand()
        is_bool = first.is_bool
        steps: list[tuple[_Operator, _Node]] = []
        while self._tokens:
            name = self._tokens[0]
            binary = _OPERATORS.get(name)
            if binary is None or binary.level < level:
                break
            del self._tokens[0]
            right = self._expression(binary.level + 1)
            self._check_types(name, binary, is_bool, right.is_bool)
            steps.append((binary, right))
            is_bool = binary.gives_bool
        return _Node(partial(_evaluate_chain, first, steps), is_bool) if steps else first

    def _check_types(
        self, name: str, by: _Operator, is_left_bool: bool, is_right_bool: bool
    ) -> None:
        wanted = is_left_bool if by.of_bools is None else by.of_bools
        if {is_left_bool, is_right_bool} != {wanted}:
            kinds = {None: "the same kind", True: "comparisons", False: "numbers"}
            raise self._error(f"{name} needs {kinds[by.of_bools]} on both sides")

    def _operand(self) -> _Node:
        """Parse a number, a variable, a parenthesized expression or a unary operation."""
        if not self._tokens:
            raise self._error("unexpected end of the expression")
        token = self._tokens.pop(0)
        if token in {"(", "!", "-", "+"}:
            self._depth += 1
            if self._depth > DEPTH_MAX:
                raise self._error(f"nested more than {DEPTH_MAX} levels deep")
            part = self._grouped() if token == "(" else self._unary(token)
            self._depth -= 1
            return part
        if _NUMBER.match(token):
            number = float(token)
            return _Node(lambda _variables: number, is_bool=False)
        if token in {"true", "false"}:
            return _Node(lambda _variables: token == "true", is_bool=True)
        if token in VARIABLES:
            return _Node(lambda variables: variables[token], is_bool=False)
        if token.isidentifier():
            raise self._error(f"unknown variable {token}; expected one of {', '.join(VARIABLES)}")
        raise self._error(f"unexpected {token!r}")

    def _grouped(self) -> _Node:
        part = self._expression(level=1)
        if not self._tokens or self._tokens.pop(0) != ")":
            raise self._error("a parenthesis is not closed")
        return part

    def _unary(self, sign: str) -> _Node:
        part = self._operand()
        if part.is_bool != (sign == "!"):
            raise self._error(f"{sign} needs a {'comparison' if sign == '!' else 'number'}")
        if sign == "!":
            return _Node(lambda variables: not part.value(variables), is_bool=True)
        return (
            part if sign == "+" else _Node(lambda variables: -part.value(variables), is_bool=False)
        )

    def _error(self, reason: str) -> ConfigError:
        return ConfigError(f"invalid rule {self._text!r}: {reason}")
