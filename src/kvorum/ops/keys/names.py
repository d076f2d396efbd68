"""Keys as text, in a form that can be parsed back."""

import os

from kvorum.errors import ConfigError
from kvorum.golang.quote import UnquoteError, quote, to_bytes, unquote


def format_key(text: bytes) -> str:
    """Return bytes as they are if printable, otherwise quoted."""
    quoted = quote(text)
    plain = quoted[1:-1]
    return plain if to_bytes(plain) == text and plain == plain.strip() and plain else quoted


def parse_key(text: str) -> bytes:
    """Return the key that `format_key` formats as `text`.

    Raises:
        ConfigError: it begins with a quote, and is not a string literal.
    """
    try:
        return unquote(text.encode()) if text.startswith('"') else text.encode()
    except UnquoteError, UnicodeEncodeError:
        raise ConfigError('a quoted key must be a string literal like "a\\x00b"') from None


def common_prefix(*keys: bytes) -> bytes:
    return os.path.commonprefix(keys) or b""  # noqa: RUF071 - keys, not paths
