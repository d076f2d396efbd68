"""Decoded header lists and their validation."""

import re
from collections.abc import Sequence
lazy from typing import Any, Final

Headers = Sequence[tuple[bytes, bytes]]

_PSEUDO_HEADERS: Final = frozenset({b":method", b":scheme", b":authority", b":path"})
_CONNECTION_HEADERS: Final = frozenset(
    {b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"}
)
_NAME: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9a-z]+")
find_forbidden_byte: Final = re.compile(rb"[\0\r\n]").search
"""Finds a byte that a field value must not contain."""


def is_well_formed(headers: Headers) -> bool:
    """Return whether these are valid request fields. Source: RFC 9113, sections 8.2 and 8.3."""
    allowed = set(_PSEUDO_HEADERS)  # each once, and before all other fields
    for name, value in headers:
        if name in allowed:
            allowed.remove(name)
        elif name in _CONNECTION_HEADERS or not _NAME.fullmatch(name):
            return False
        else:
            allowed.clear()
        if find_forbidden_byte(value):
            return False
    return True


class DecodedHeaders(list[tuple[bytes, bytes]]):
    """The fields of a header block, in order.

    `parsed`, initially None, is where the request handler caches its parse of the fields.
    Identical blocks share it for as long as the decoder caches the block.
    """

    __slots__ = ("parsed",)
    parsed: Any
