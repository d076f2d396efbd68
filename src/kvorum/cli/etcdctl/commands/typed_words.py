"""Argument splitting for the input lines of `txn` and `watch -i`.

    put k "two words"      double quotes: a Go string literal, with escapes
    put k 'two words'      single quotes: verbatim
    put k it's             a quote inside a word is literal

Stock 3.5.1 truncates single-quoted strings or panics; here they are kept intact.

Source: etcdctl's argify, as seen from its results.
"""

import re

from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.golang.quote import UnquoteError, to_text, unquote

_WORD = re.compile(rb"""(?:"(?:[^"\\]|\\.)*"|'[^']*'|[^'"\t\n\f\r ][^\t\n\f\r ]*)""")


def split_args(line: bytes) -> list[str]:
    """Split a line into arguments.

    Raises:
        CommandError: A double-quoted argument is not a valid string literal.
    """
    words = []
    for word in _WORD.findall(line):
        if word.startswith(b'"'):
            try:
                words.append(to_text(unquote(word)))
            except UnquoteError as error:
                raise CommandError(Exit.INVALID_INPUT, str(error)) from None
        elif word.startswith(b"'"):
            words.append(to_text(word[1:-1]))
        else:
            words.append(to_text(word))
    return words
