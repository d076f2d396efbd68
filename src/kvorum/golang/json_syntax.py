"""The syntax errors of Go's JSON decoder.

The standard library's C parser decides whether a text is JSON; this scanner only words the error.
It costs 0.3 µs a character, up to `EXPLAINED_CHARS_MAX`.

Source: texts of Go's encoding/json, as stock etcd 3.5.1 shows them.
"""

from typing import Final

from kvorum.golang.quote import quote_first_byte

EXPLAINED_CHARS_MAX: Final = 64 * 1024
"""A longer text is rejected without details."""
UNEXPECTED_EOF: Final = "unexpected EOF"
"""The error for a stream that ends inside a value."""
UNEXPECTED_END: Final = "unexpected end of JSON input"
"""The error for a truncated single value."""

_SPACE: Final = " \t\r\n"
_DIGITS: Final = "0123456789"
_HEX: Final = "0123456789abcdefABCDEF"
_LITERALS: Final = {"t": "true", "f": "false", "n": "null"}


class _Fault(Exception):
    """The first syntax error. Its text is empty for an unexpected end."""


def fault(text: str) -> str:
    """Return Go's error for the invalid JSON value at the start of `text`."""
    if len(text) > EXPLAINED_CHARS_MAX:
        return "invalid JSON"
    try:
        _Walk(text).value()
    except _Fault as found:
        return str(found) or UNEXPECTED_EOF
    return UNEXPECTED_EOF


def whole_fault(text: str) -> str:
    """Return Go's error for `text`, which should be exactly one JSON value."""
    if len(text) > EXPLAINED_CHARS_MAX:
        return "invalid JSON"
    # At the end, Go's decoder checks whether a space would be valid.
    walk = _Walk(text + " ")
    try:
        walk.value()
        walk.end()
    except _Fault as found:
        return str(found) or UNEXPECTED_END
    return UNEXPECTED_END


class _Walk:
    """Scans a text up to its first error. Iterative, since nesting may be deep."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0

    def value(self) -> None:
        inside: list[str] = []  # the open brackets, innermost last
        while True:
            char = self._token()
            if char == "{" and self._opened("}"):
                self._key(self._token())
                inside.append("{")
                continue
            if char == "[" and self._opened("]"):
                inside.append("[")
                continue
            if char not in "{[":
                self._scalar(char)
            while not self._goes_on(inside):
                pass
            if not inside:
                return

    def end(self) -> None:
        """Raise the error for text after the value, or an empty `_Fault` if there is none."""
        raise _bad(self._token(), "after top-level value")

    def _opened(self, end: str) -> bool:
        """Scan after an opening bracket. Returns False if it consumed the closing one."""
        if self._token() == end:
            return False
        self._at -= 1
        return True

    def _goes_on(self, inside: list[str]) -> bool:
        """Scan after a value. Returns False if that has closed a bracket inside another one."""
        if not inside:
            return True
        char = self._token()
        if inside[-1] == "{":
            if char == ",":
                self._key(self._token())
                return True
            if char != "}":
                raise _bad(char, "after object key:value pair")
        else:
            if char == ",":
                return True
            if char != "]":
                raise _bad(char, "after array element")
        inside.pop()
        return not inside

    def _key(self, char: str) -> None:
        if char != '"':
            raise _bad(char, "looking for beginning of object key string")
        self._string()
        char = self._token()
        if char != ":":
            raise _bad(char, "after object key")

    def _scalar(self, char: str) -> None:
        if char == '"':
            self._string()
        elif char in _LITERALS:
            word = _LITERALS[char]
            for wanted in word[1:]:
                self._want(wanted, f"in literal {word} (expecting '{wanted}')")
        elif char == "-":
            self._number(self._want(_DIGITS, "in numeric literal"))
        elif char in _DIGITS:
            self._number(char)
        else:
            raise _bad(char, "looking for beginning of value")

    def _string(self) -> None:
        while (char := self._next()) != '"':
            if char == "\\":
                if self._want('bfnrt\\/"u', "in string escape code") == "u":
                    for _ in range(4):
                        self._want(_HEX, "in \\u hexadecimal character escape")
            elif char < " ":
                raise _bad(char, "in string literal")

    def _number(self, first: str) -> None:
        if first != "0":
            self._digits()
        if self._peek() == ".":
            self._at += 1
            self._want(_DIGITS, "after decimal point in numeric literal")
            self._digits()
        if self._peek() in {"e", "E"}:
            self._at += 1
            if self._peek() in {"+", "-"}:
                self._at += 1
            self._want(_DIGITS, "in exponent of numeric literal")
            self._digits()

    def _digits(self) -> None:
        while self._peek() in _DIGITS:
            self._at += 1

    def _peek(self) -> str:
        return self._text[self._at] if self._at < len(self._text) else " "

    def _next(self) -> str:
        if self._at >= len(self._text):
            raise _Fault
        self._at += 1
        return self._text[self._at - 1]

    def _token(self) -> str:
        """Consume white space and the character after it, and return that character."""
        while (char := self._next()) in _SPACE:
            pass
        return char

    def _want(self, chars: str, where: str) -> str:
        """Consume and return a character, which must be in `chars`. `where` ends the error."""
        char = self._next()
        if char not in chars:
            raise _bad(char, where)
        return char


def _bad(char: str, where: str) -> _Fault:
    return _Fault(f"invalid character {quote_first_byte(char)} {where}")
