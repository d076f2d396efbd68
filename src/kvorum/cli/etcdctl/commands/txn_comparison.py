"""The parser for `txn` comparisons such as `mod("key") > "0"`.

Source: Go 1.16 fmt.Sscanf with the format `%q) %s %q`, which etcdctl applies after the opening
parenthesis, and the errors that it prints.
"""

import re

from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.client.txn import (
    RELATIONS,
    Relation,
    compare_create,
    compare_lease,
    compare_mod,
    compare_value,
    compare_version,
)
from kvorum.golang.quote import UnquoteError, quote, to_text, unquote
from kvorum.golang.values import GoParseError, parse_int
from kvorum.proto.rpc_pb2 import Compare

_SPACES = re.compile(rb"[\t\n\v\f\r ]*")
_QUOTED = re.compile(rb'"(?:[^"\\]|\\.)*"', re.DOTALL)
_BACK_QUOTED = re.compile(rb"`([^`]*)`")
_WORD = re.compile(rb"[^\t\n\v\f\r ]+")


def parse_comparison(line: bytes) -> Compare:
    """Parse a comparison.

    Raises:
        CommandError: The line is malformed.
    """
    target, parenthesis, rest = line.partition(b"(")
    text = to_text(line)
    if not parenthesis:
        raise _malformed(text)
    scanner = _Scanner(rest)
    key, operator, value = scanner.comparison()
    if not scanner.complete:
        raise _malformed(
            f"{text}; got {to_text(target)}({quote(key)}) {to_text(operator)} {quote(value)}"
        )
    return _compare(text, to_text(target), key, to_text(operator), value)


def _compare(text: str, target: str, key: bytes, operator: str, value: bytes) -> Compare:
    if target in {"val", "value"}:
        return compare_value(key, _relation(text, operator), value)
    base = 16 if target == "lease" else 10
    if target not in {"ver", "version", "c", "create", "m", "mod", "lease"}:
        raise _malformed(f"{text} (unknown target {target})")
    try:
        number = parse_int(to_text(value), base)
    except GoParseError:
        raise CommandError(Exit.INVALID_INPUT, f"invalid txn compare request: {text}") from None
    relation = _relation(text, operator)
    match target:
        case "ver" | "version":
            return compare_version(key, relation, number)
        case "c" | "create":
            return compare_create(key, relation, number)
        case "m" | "mod":
            return compare_mod(key, relation, number)
    # Stock 3.5.1 panics on any lease comparison. Lease IDs are hexadecimal, as elsewhere.
    return compare_lease(key, relation, number)


def _relation(text: str, operator: str) -> Relation:
    if operator not in RELATIONS:
        # Stock 3.5.1 panics.
        raise _malformed(f"{text} (unknown operator {operator})")
    return operator


def _malformed(text: str) -> CommandError:
    return CommandError(Exit.INVALID_INPUT, f"malformed comparison: {text}")


class _Scanner:
    """A scanner that consumes a line up to the first mismatch."""

    __slots__ = ("_line", "_position", "complete")

    def __init__(self, line: bytes) -> None:
        self._line = line
        self._position = 0
        self.complete = False

    def comparison(self) -> tuple[bytes, bytes, bytes]:
        """Return key, operator and value. Parts that could not be read are empty."""
        key = self._quoted()
        if key is None:
            return b"", b"", b""
        if not self._literal(b")") or not self._space():
            return key, b"", b""
        operator = self._match(_WORD)
        if operator is None:
            return key, b"", b""
        value = self._quoted() if self._space() else None
        self.complete = value is not None
        return key, operator[0], value or b""

    def _quoted(self) -> bytes | None:
        """Consume a Go string literal and return its content, or None if there is no valid one."""
        self._match(_SPACES)
        raw = self._match(_BACK_QUOTED)
        if raw is not None:
            return raw[1]
        literal = self._match(_QUOTED)
        if literal is None:
            return None
        try:
            return unquote(literal[0])
        except UnquoteError:
            return None

    def _literal(self, text: bytes) -> bool:
        found = self._line.startswith(text, self._position)
        if found:
            self._position += len(text)
        return found

    def _space(self) -> bool:
        """Consume whitespace, and return whether there was any."""
        spaces = self._match(_SPACES)
        return spaces is not None and bool(spaces[0])

    def _match(self, pattern: re.Pattern[bytes]) -> re.Match[bytes] | None:
        match = pattern.match(self._line, self._position)
        if match is not None:
            self._position = match.end()
        return match
