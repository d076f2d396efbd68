"""The URL of a backup store, which is printed without its secrets."""

import re
from typing import Final, Self
from urllib.parse import quote, unquote

MASK: Final = "***"
_PASSWORD: Final = re.compile(r"://[^:/\[]*:(?!\d+/)(.+)@", re.DOTALL)
"""It extends to the last `@`, because users do not escape `/` and `@`. A port is no password."""
_MAYBE_PASSWORD: Final = re.compile(r"(?:://[^:/\[@]*:|^(?!/)[^:]*:(?!:|//))(.+)@", re.DOTALL)
"""One that begins like a port and a path, or whose URL has no scheme or a mistyped one."""
_QUERY: Final = re.compile(r"^[^/].*?\?(.+)", re.DOTALL)
"""It may hold a signature, under any name."""


class StoreUrl(str):
    """A URL whose text has `MASK` for whatever may be secret, so that no message can leak it."""

    __slots__ = ("_secrets", "password", "unmasked")
    _secrets: list[str]
    password: str
    """Only one that has no other reading."""
    unmasked: str

    def __new__(cls, url: str) -> Self:
        patterns = _PASSWORD, _MAYBE_PASSWORD, _QUERY
        spans = sorted(found.span(1) for pattern in patterns if (found := pattern.search(url)))
        text, at = "", 0
        for start, end in spans:  # they may overlap
            if start > at:
                text += url[at:start] + MASK
            at = max(at, end)
        self = super().__new__(cls, text + url[at:])
        self._secrets = [url[start:end] for start, end in spans]
        found = _PASSWORD.search(url)
        self.password, self.unmasked = found[1] if found else "", url
        return self

    def mask(self, message: str) -> str:
        """Remove the secrets from a library's message.

        A library may have escaped or unescaped one, or taken a part of it for a host, port or path.
        So each of its words is masked.
        """
        plain = [unquote(secret) for secret in self._secrets]
        words = {*self._secrets, *plain, *(quote(one, safe="", errors="replace") for one in plain)}
        words |= {part for word in words for part in re.findall(r"\w+", word)}
        if not words:
            return message
        choices = "|".join(map(re.escape, sorted(words, key=len, reverse=True)))
        return re.sub(rf"(?i)(?<!\w)(?:{choices})(?!\w)", MASK, message)
